//! Reports this worker's sessions that drop messages because their queue is full.

use std::time::Duration;

use super::Partitions;
use crate::worker::context::WorkerCx;
use crate::worker::full_queues::FullQueues;

/// Minimum time that a session is reported as full after a drop, so that the report does not flap
/// when its queue repeatedly drains and fills.
const RECENT: Duration = Duration::from_secs(10);

/// One worker's share of the node-wide summary of full queues.
#[derive(Default)]
pub(crate) struct FullReport {
    /// Whether the last report contained any.
    had_any: bool,
}

impl FullReport {
    /// Reports the sessions and groups whose queues are still full to the node-wide summary.
    pub(crate) fn update(&mut self, worker: &mut WorkerCx, homes: &mut Partitions) {
        let (now, mut queues) = (worker.now, FullQueues::default());
        worker.full.retain(|key| {
            let Some(slot) = homes.slot_mut(*key) else { return false };
            let is_recent = |lost| now.saturating_duration_since(lost) < RECENT;
            slot.full = slot.full.filter(|at| is_recent(*at) || !slot.session.is_half_empty());
            if slot.full.is_some() {
                queues.add(slot.client.client_id.clone());
            }
            slot.full.is_some()
        });
        homes.iter_mut().for_each(|it| it.cx.groups.backlog.report_full(now, &mut queues));
        let found = queues.count > 0;
        if std::mem::replace(&mut self.had_any, found) || found {
            worker.shared.full.report(worker.id, queues);
        }
    }
}
