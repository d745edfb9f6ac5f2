//! Removes the shared-group messages that another member has taken from an offline session.

use super::Session;
use crate::{InboxEntry, JournalOp, QueuePart, WaitingEntry};

impl Session {
    /// Whether an entry from [`Self::waiting`] is still queued, or still in flight.
    #[must_use]
    pub fn holds(&self, listed: &WaitingEntry) -> bool {
        self.find_waiting(&listed.entry).is_some_and(|it| it.is_in_flight == listed.is_in_flight)
    }

    /// Removes an entry whose message another member has taken. It stays if the client has returned
    /// meanwhile, and may be getting it.
    pub fn remove_passed(&mut self, entry: &InboxEntry, ops: &mut Vec<JournalOp>) {
        if self.is_connected() || self.is_loading() || self.find_waiting(entry).is_none() {
            return;
        }
        let seq = entry.seq;
        if let Some(index) = self.window.unacked().iter().position(|it| it.queued.entry.seq == seq)
        {
            self.end_flight(index, ops);
            return;
        }
        self.inbox.remove(seq);
        if entry.qos.is_acknowledged() {
            self.log(ops, || JournalOp::Dropped { seq });
        }
    }

    fn find_waiting(&self, entry: &InboxEntry) -> Option<WaitingEntry> {
        let next = self.waiting(QueuePart::All, entry.seq.checked_sub(1), 1).pop();
        next.filter(|it| it.entry == *entry)
    }
}
