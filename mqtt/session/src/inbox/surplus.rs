//! The part of an inbox beyond its base size (decision 94).

use super::{Inbox, InboxEntry, Placement, Queued};
use crate::{Limits, QueueSize};

impl Inbox {
    /// Whether a QoS 1 or 2 message of `size` bytes fits into the base size.
    pub(crate) fn fits_base(&self, size: u64, spills: bool, limits: &Limits) -> bool {
        self.spilled.is_empty() && self.fits(self.acked.len(), size, limits)
            || spills && self.spill_fits(size, limits)
    }

    /// Whether such a message is within the limits that are not elastic.
    pub(crate) fn can_grow(&self, size: u64, spills: bool, limits: &Limits) -> bool {
        let most = limits.size_max(spills);
        (spills || self.spilled.is_empty())
            && (self.acknowledged() as u64) < most.messages
            && self.bytes + self.spilled.bytes() + size <= most.bytes
    }

    #[inline(never)]
    pub(super) fn put_surplus(
        &mut self,
        queued: Queued,
        spills: bool,
        limits: &Limits,
    ) -> Placement {
        if spills {
            let expiry = queued.expiry(limits.message_expiry_max_s);
            self.spilled.push_back(queued.entry, expiry);
        } else {
            self.put(queued);
        }
        Placement::Surplus { is_spilled: spills }
    }

    /// The size of the QoS 1 and 2 messages. Visits those of QoS 0.
    pub(crate) fn acknowledged_size(&self) -> QueueSize {
        let qos0: u64 = self.qos0.iter().map(Queued::size).sum();
        let bytes = self.bytes + self.spilled.bytes() - qos0;
        QueueSize { messages: self.acknowledged() as u64, bytes }
    }

    /// Removes the oldest QoS 1 or 2 entry of this inbox and that of the `parked` messages.
    pub(crate) fn shed_oldest(&mut self, parked: Option<&mut Self>) -> Option<InboxEntry> {
        let first = |it: &Self| it.acked_entries().next().map_or(u64::MAX, |entry| entry.seq);
        match parked {
            Some(parked) if first(parked) < first(self) => parked.take_oldest(),
            _ => self.take_oldest(),
        }
    }
}
