//! Rebuilds an inbox. Its spilled entries can be millions, so they are moved and never copied.

use std::sync::Arc;

use super::{Inbox, InboxEntry, Queued, Spilled};
use crate::{Limits, Message, MessageId};

impl Inbox {
    /// Rebuilds an inbox from `entries` and the `newer` QoS 1 and 2 entries. Messages that `find`
    /// returns go into memory while they fit. The rest are spilled, even beyond the spill limits,
    /// which apply only to new messages. Unless the session `spills`, all messages found go into memory.
    pub(crate) fn restore(
        entries: impl IntoIterator<Item = InboxEntry>,
        mut newer: Spilled,
        (spills, limits): (bool, &Limits),
        mut find: impl FnMut(MessageId) -> Option<Arc<Message>>,
    ) -> Self {
        let mut inbox = Self::default();
        entries
            .into_iter()
            .for_each(|entry| inbox.restore_entry(entry, (spills, limits), &mut find));
        while (inbox.spilled.is_empty() || !spills)
            && let Some(entry) = newer.pop_front()
        {
            inbox.restore_entry(entry, (spills, limits), &mut find);
        }
        inbox.append_spilled(newer);
        inbox
    }

    fn restore_entry(
        &mut self,
        entry: InboxEntry,
        (spills, limits): (bool, &Limits),
        mut find: impl FnMut(MessageId) -> Option<Arc<Message>>,
    ) {
        let acked = entry.qos.is_acknowledged();
        let len = if acked { self.acked.len() } else { self.qos0.len() };
        let in_memory = !spills
            || self.fits(len, u64::from(entry.size), limits) && (!acked || self.spilled.is_empty());
        match in_memory.then(|| find(entry.message)).flatten() {
            Some(message) => self.put(Queued { entry, message }),
            None if acked => self.put_spilled(entry),
            None => {}
        }
    }

    /// Removes the spilled entries, including those that are being loaded.
    pub(crate) fn take_spilled(&mut self) -> Spilled {
        self.loading = 0;
        std::mem::take(&mut self.spilled)
    }

    /// Appends entries that are newer than all present QoS 1 and 2 entries.
    pub(crate) fn append_spilled(&mut self, newer: Spilled) {
        let older = std::mem::replace(&mut self.spilled, newer);
        self.spilled.prepend(older);
    }
}
