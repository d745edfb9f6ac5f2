//! Lists the entries of an inbox without changing it.

use std::collections::VecDeque;
use std::sync::Arc;

use spanmq_clock::Instant;

use super::{Inbox, InboxEntry, Queued};
use crate::Message;

/// A copy of an entry that is queued or in flight.
#[derive(Debug, Clone)]
pub struct WaitingEntry {
    pub entry: InboxEntry,
    /// `None` if the message is only in the store.
    pub message: Option<Arc<Message>>,
    pub is_in_flight: bool,
}

impl WaitingEntry {
    pub(crate) fn of(queued: &Queued, is_in_flight: bool) -> Self {
        Self { entry: queued.entry.clone(), message: Some(queued.message.clone()), is_in_flight }
    }

    /// When the message expires, if none may wait for longer than `cap_s`.
    #[must_use]
    pub fn expiry(&self, cap_s: Option<u32>) -> Option<Instant> {
        let queued = Queued { entry: self.entry.clone(), message: self.message.clone()? };
        Some(queued.expiry(cap_s)?.at)
    }
}

impl Inbox {
    /// Adds to `out` up to `limit` entries of each queue, from sequence number `from` on.
    pub(crate) fn list(&self, from: u64, limit: usize, out: &mut Vec<WaitingEntry>) {
        let start = |queue: &VecDeque<Queued>| queue.partition_point(|it| it.entry.seq < from);
        for queue in [&self.qos0, &self.acked] {
            out.extend(
                queue.range(start(queue)..).take(limit).map(|it| WaitingEntry::of(it, false)),
            );
        }
        let stored = |entry| WaitingEntry { entry, message: None, is_in_flight: false };
        out.extend(self.spilled.iter_from(from).take(limit).map(stored));
    }
}
