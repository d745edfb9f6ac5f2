//! Tracks this worker's sessions that drop messages because their queue is full.

use std::time::Duration;

use spanmq_session::{DropReason, Drops};

use super::Worker;
use super::full_queues::FullQueues;
use super::mail::SlotKey;

/// Minimum time that a session is reported as full after a drop, so that the report does not flap
/// when its queue repeatedly drains and fills.
const RECENT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Full {
    /// The sessions with a full queue, without duplicates (see `Slot::full`).
    sessions: Vec<SlotKey>,
    /// Whether the last report contained any full queue.
    reported: bool,
}

impl Worker {
    /// Counts a session's dropped messages, and marks it as full if they were overflow drops.
    pub(super) fn count_drops(&mut self, key: SlotKey, drops: &Drops) {
        if drops.is_empty() {
            return;
        }
        self.shared.metrics.count_drops(drops);
        self.trace_dropped(key);
        let Some(slot) = self.homes.slot_mut(key) else { return };
        slot.dropped += drops.iter().map(|(_, count)| u64::from(count)).sum::<u64>();
        if [DropReason::QueueFull, DropReason::Evicted].map(|reason| drops.get(reason)) == [0, 0] {
            return;
        }
        if let Some(replays) = &mut slot.replays {
            replays.note_overflow();
        }
        self.mark_full(key);
    }

    pub(super) fn mark_full(&mut self, key: SlotKey) {
        if self.homes.slot_mut(key).is_some_and(|slot| slot.full.replace(self.now).is_none()) {
            self.full.sessions.push(key);
        }
    }

    /// Reports the sessions and groups whose queues are still full to the node-wide summary.
    pub(super) fn report_full(&mut self) {
        let (now, homes, mut queues) = (self.now, &mut self.homes, FullQueues::default());
        self.full.sessions.retain(|key| {
            let Some(slot) = homes.slot_mut(*key) else { return false };
            let is_recent = |lost| now.saturating_duration_since(lost) < RECENT;
            slot.full = slot.full.filter(|at| is_recent(*at) || !slot.session.is_half_empty());
            if slot.full.is_some() {
                queues.add(slot.client.client_id.clone());
            }
            slot.full.is_some()
        });
        homes.iter_mut().for_each(|it| it.groups.backlog.report_full(now, &mut queues));
        let found = queues.count > 0;
        if std::mem::replace(&mut self.full.reported, found) || found {
            self.shared.full.report(self.id, queues);
        }
    }
}
