//! Passes the QoS 0 queue, which is not journaled, to the next primary of the session's home.

use std::sync::Arc;

use super::Session;
use crate::inbox::{Placement, Queued};
use crate::{DropReason, InboxEntry, Message, MessageId, Overflow};

impl Session {
    /// Returns the QoS 0 queue, and the messages that [`Self::restore_qos0`] needs. They include the
    /// earlier QoS 1 and 2 messages in memory: the next primary would otherwise leave those on disk,
    /// and QoS 0 would overtake them.
    #[must_use]
    pub fn qos0_queue(&self) -> (Vec<InboxEntry>, Vec<Arc<Message>>) {
        let entries = Vec::from_iter(self.inbox.qos0_entries().cloned());
        let Some(last) = entries.last().map(|it| it.seq) else { return Default::default() };
        let needed = self.inbox.in_memory().filter(|it| it.entry.seq <= last);
        (entries, needed.map(|it| Arc::clone(&it.message)).collect())
    }

    /// Adds a [`Self::qos0_queue`] to a session that was just rebuilt from its journal.
    pub fn restore_qos0(
        &mut self,
        entries: Vec<InboxEntry>,
        find: impl Fn(MessageId) -> Option<Arc<Message>>,
    ) {
        let drop_oldest = self.limits.overflow == Overflow::DropOldest;
        for entry in entries.into_iter().filter(|it| !it.qos.is_acknowledged()) {
            self.number_from(entry.seq.saturating_add(1));
            let Some(message) = find(entry.message) else {
                self.drops.add(DropReason::Lost);
                continue;
            };
            self.inbox.load_before(entry.seq, &self.limits, &find);
            let (queued, drops) = (Queued { entry, message }, &mut self.drops);
            let evicted = |_: &InboxEntry| drops.add(DropReason::Evicted);
            if self.inbox.push(queued, (false, false), drop_oldest, &self.limits, evicted)
                == Placement::Full
            {
                self.drops.add(DropReason::QueueFull);
            }
        }
    }
}
