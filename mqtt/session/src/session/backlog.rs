//! Describes what waits in a session, for the node's survey of backlogs (decision 95).

use std::time::Duration;

use spanmq_queue::backlog::Size;
use spanmq_queue::loss::LossCounts;

use super::Session;
use super::browse::QueuePart;
use crate::QueueSize;
use crate::inbox::Inbox;

impl Session {
    /// All waiting messages, including those in flight.
    #[must_use]
    pub fn waiting_size(&self) -> Size {
        let bytes = self.queued_size().bytes + self.window.bytes();
        Size { messages: self.waiting_count(QueuePart::All) as u64, bytes }
    }

    /// What counts against [`Self::queued_size_max`]: the queued QoS 1 and 2 messages, and the bytes of all
    /// queued ones.
    #[must_use]
    pub fn queued_size(&self) -> Size {
        Size {
            messages: self.inboxes().map(Inbox::acknowledged).sum::<usize>() as u64,
            bytes: self.inboxes().map(|it| it.bytes() + it.spilled_bytes()).sum(),
        }
    }

    /// The size at which the queue is full, with `u64::MAX` where only the node's room limits it.
    #[must_use]
    pub fn queued_size_max(&self) -> Size {
        let QueueSize { messages, bytes } = self.limits.size_max(self.may_spill());
        Size { messages, bytes }
    }

    /// How long a message may wait in the queue.
    #[must_use]
    pub fn age_max(&self) -> Option<Duration> {
        self.limits.message_expiry_max_s.map(|it| Duration::from_secs(it.into()))
    }

    /// Returns and resets the counts of the acknowledged messages among [`Self::take_drops`] that are lost.
    pub fn take_losses(&mut self) -> Option<LossCounts> {
        self.drops.lost.as_deref_mut().map(std::mem::take).filter(|it| !it.is_empty())
    }

    /// The number of QoS 1 and 2 messages that the end of the session would lose. Those of shared groups
    /// go to other members.
    #[must_use]
    pub fn lost_at_end(&self) -> u64 {
        let queued = self.inboxes().flat_map(Inbox::acked_entries).filter(|it| it.shared.is_none());
        let flights = self.window.flights().filter(|it| it.queued.entry.shared.is_none());
        (queued.count() + flights.count()) as u64
    }
}
