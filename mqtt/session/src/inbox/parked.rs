//! An inbox as the place of the messages that a session has parked.

use super::{Inbox, InboxEntry, Placement, Queued};
use crate::Limits;

impl Inbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages() == 0 && self.spilled.is_empty()
    }

    /// The messages in memory, for changes that affect neither their order nor their size.
    pub(crate) fn in_memory_mut(&mut self) -> impl Iterator<Item = &mut Queued> {
        self.acked.iter_mut().chain(&mut self.qos0)
    }

    /// Takes a message from the session's other inbox. One of QoS 1 or 2 must be newer than all such
    /// messages here, and is never refused. `evicted` gets the QoS 0 entries for which memory is short.
    pub(crate) fn park(
        &mut self,
        queued: Queued,
        may_spill: bool,
        limits: &Limits,
        mut evicted: impl FnMut(&InboxEntry),
    ) {
        if !queued.entry.qos.is_acknowledged() {
            let entry = queued.entry.clone();
            if self.push_qos0(queued, true, limits, &mut evicted) == Placement::Full {
                evicted(&entry);
            }
        } else if self.spilled.is_empty()
            && (!may_spill || self.fits(self.acked.len(), queued.size(), limits))
        {
            self.put(queued);
        } else {
            let expiry = queued.expiry(limits.message_expiry_max_s);
            self.spilled.push_back(queued.entry, expiry);
        }
    }

    /// Removes the oldest entry, if the queue that this inbox forms with `other` has no room for `new`.
    pub(crate) fn yield_room(
        &mut self,
        other: &Self,
        new: &Queued,
        may_spill: bool,
        limits: &Limits,
    ) -> Option<InboxEntry> {
        let (most, memory_max) = (limits.size_max(may_spill), u64::from(limits.inbox_messages_max));
        let bytes = self.bytes + self.spilled.bytes() + other.bytes + other.spilled.bytes();
        let is_too_large = bytes.saturating_add(new.size()) > most.bytes;
        let is_acknowledged = new.entry.qos.is_acknowledged();
        let are_too_many = match is_acknowledged {
            true => (self.acknowledged() + other.acknowledged()) as u64 >= most.messages,
            false => (self.qos0.len() + other.qos0.len()) as u64 >= memory_max,
        };
        if (is_too_large || are_too_many && !is_acknowledged)
            && let Some(oldest) = self.qos0.pop_front()
        {
            self.bytes -= oldest.size();
            return Some(oldest.entry);
        }
        (is_acknowledged && (is_too_large || are_too_many)).then(|| self.take_oldest())?
    }

    /// Takes all entries of `parked` back, in arrival order. A message leaves memory if an older one is
    /// spilled. A pending load may then return other messages than the next ones, which are ignored.
    pub(crate) fn merge(&mut self, parked: Self, cap_s: Option<u32>) {
        if parked.is_empty() {
            return;
        }
        self.bytes += parked.bytes;
        for (own, more) in [(&mut self.qos0, parked.qos0), (&mut self.acked, parked.acked)] {
            own.extend(more);
            own.make_contiguous().sort_by_key(|it| it.entry.seq);
        }
        self.spilled.merge(parked.spilled);
        let Some(first) = self.next_spilled() else { return };
        let later = self.acked.split_off(self.acked.partition_point(|it| it.entry.seq < first.seq));
        let later = self.spill(later, cap_s);
        self.spilled.merge(later);
    }
}
