//! Moves a session's queued messages out of memory, and back from the store.

use std::sync::Arc;

use super::Session;
use crate::inbox::Inbox;
use crate::{DropReason, JournalOp, Message, MessageId};

impl Session {
    /// Whether [`Self::unload`] would release any message.
    #[must_use]
    pub fn can_unload(&self) -> bool {
        self.inboxes().any(Inbox::can_unload) && self.may_spill()
    }

    /// Releases the queued QoS 1 and 2 messages from memory. The store must have them. Messages in
    /// flight stay.
    pub fn unload(&mut self) {
        let (may_spill, cap_s) = (self.may_spill(), self.limits.message_expiry_max_s);
        let parked = self.screening.as_mut().map(|it| &mut it.parked);
        let inboxes = parked.into_iter().chain([&mut self.inbox]);
        inboxes.filter(|it| may_spill && it.can_unload()).for_each(|it| it.unload(cap_s));
    }

    pub(super) fn may_spill(&self) -> bool {
        self.is_persistent() && self.limits.spill_messages_max > 0
    }

    /// Whether [`Self::refill`] would request any message.
    #[must_use]
    pub fn wants_refill(&self, bytes_max: u64) -> bool {
        self.inbox.wants_refill(&self.limits, bytes_max)
    }

    /// Lists the spilled messages to load from the store, once the in-memory queue has drained, and
    /// returns their size. Only a single message may exceed `bytes_max`. Pass them to
    /// [`Self::loaded`] in the same order.
    pub fn refill(&mut self, bytes_max: u64, out: &mut Vec<MessageId>) -> u64 {
        self.inbox.refill(&self.limits, bytes_max, out)
    }

    /// Whether a [`Self::refill`] waits for [`Self::loaded`].
    #[must_use]
    pub const fn is_loading(&self) -> bool {
        self.inbox.is_loading()
    }

    /// The queued messages, in memory or spilled, except those that a shared group can take back.
    pub fn queued_for_it_alone(&self) -> impl Iterator<Item = MessageId> {
        let entries =
            self.inboxes().flat_map(|it| it.acked_entries().chain(it.qos0_entries().cloned()));
        entries.filter(|it| it.shared.is_none()).map(|it| it.message)
    }

    /// How many of [`Self::queued_for_it_alone`] have QoS 0.
    #[must_use]
    pub fn qos0_for_it_alone(&self) -> usize {
        self.inboxes().flat_map(Inbox::qos0_entries).filter(|it| it.shared.is_none()).count()
    }

    /// The size of the messages that are queued in memory, in flight, or being loaded.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.inbox.bytes() + self.window.bytes() + self.inbox.loading_bytes()
    }

    /// Accepts the messages requested by [`Self::refill`], with `None` for any that the store lost.
    /// Call `pump` afterwards.
    pub fn loaded(
        &mut self,
        messages: impl IntoIterator<Item = (MessageId, Option<Arc<Message>>)>,
        ops: &mut Vec<JournalOp>,
    ) {
        for (id, message) in messages {
            if let Some(lost) = self.inbox.load(id, message) {
                self.drops.add_queued(&lost, DropReason::Lost);
                self.log(ops, || JournalOp::Dropped { seq: lost.seq });
            }
        }
        self.inbox.end_of_load();
        self.screening.iter_mut().for_each(|it| it.on_loaded());
    }
}
