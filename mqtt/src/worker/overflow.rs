//! Reports this worker's sessions that drop messages because their queue is full.

use std::time::Duration;

use super::Worker;
use super::full_queues::FullQueues;

/// Minimum time that a session is reported as full after a drop, so that the report does not flap
/// when its queue repeatedly drains and fills.
const RECENT: Duration = Duration::from_secs(10);

impl Worker {
    /// Reports the sessions and groups whose queues are still full to the node-wide summary.
    pub(super) fn report_full(&mut self) {
        let (now, homes, mut queues) = (self.cx.now, &mut self.homes, FullQueues::default());
        self.cx.full.retain(|key| {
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
        if std::mem::replace(&mut self.has_reported_full, found) || found {
            self.cx.shared.full.report(self.cx.id, queues);
        }
    }
}
