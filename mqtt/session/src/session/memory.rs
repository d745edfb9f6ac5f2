//! Estimates the memory that a session holds, and gives some of it up.

use std::sync::Arc;

use super::Session;
use crate::inbox::{Inbox, Queued};
use crate::{DropReason, JournalOp};

/// Maximum number of messages that are inspected to estimate how much of a queue is shared.
const SAMPLES_MAX: usize = 16;
/// Typical memory for a message in the store: its queue entry and its part of the store's index.
const SPILLED_BYTES: usize = 100;

impl Session {
    /// An upper bound for the size of the next queued message.
    #[must_use]
    pub fn next_bytes(&self) -> u64 {
        self.inbox.fronts().map(Queued::size).max().unwrap_or(0)
    }

    /// Estimates the memory of the session's subscriptions.
    #[must_use]
    pub const fn subscription_bytes(&self) -> u64 {
        self.subscriptions.bytes()
    }

    /// Estimates the memory of the session's subscriptions and messages. A message that several
    /// queues share is divided among them, so the estimates of all sessions can be added.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.subscription_bytes() + self.queue_memory_bytes()
    }

    /// The messages' part of [`Self::memory_bytes`].
    #[must_use]
    pub fn queue_memory_bytes(&self) -> u64 {
        let bytes = self.inboxes().map(Inbox::bytes).sum::<u64>() + self.window.bytes();
        let entries = self.count_with_flights() * size_of::<Queued>()
            + self.inboxes().map(Inbox::spilled).sum::<usize>() * SPILLED_BYTES;
        (bytes as f64 * self.own_part()) as u64 + entries as u64
    }

    fn count_with_flights(&self) -> usize {
        let flights = self.window.unacked().len() + self.window.parked().len();
        self.inboxes().map(Inbox::messages).sum::<usize>() + flights
    }

    /// The part of the messages in memory that counts for this session, if each is divided among its
    /// holders.
    pub(super) fn own_part(&self) -> f64 {
        let (mut sampled, mut own) = (0_u64, 0_u64);
        for queued in self.in_memory().step_by(self.count_with_flights() / SAMPLES_MAX + 1) {
            sampled += queued.size();
            own += queued.size() / Arc::strong_count(&queued.message) as u64;
        }
        own as f64 / sampled.max(1) as f64
    }

    /// Drops the older half of the queue. Messages in flight stay.
    pub fn halve_queue(&mut self, ops: &mut Vec<JournalOp>) {
        let (is_journaled, drops) = (self.is_persistent(), &mut self.drops);
        self.inbox.halve(|entry| {
            drops.add_queued(entry, DropReason::Evicted);
            if is_journaled && entry.qos.is_acknowledged() {
                ops.push(JournalOp::Dropped { seq: entry.seq });
            }
        });
    }
}
