//! Looks up the slots that the subscription table names, also while one session is being changed.

use super::{Slot, SlotCell, Slots};
use crate::worker::mail::SlotKey;

impl Slots {
    /// Like [`Self::at_index`], for reading.
    pub(crate) fn by_index(&self, index: u32) -> Option<&Slot> {
        self.entries.get(index as usize)?.slot.as_deref()
    }

    /// Borrows one slot, together with a function that finds the others by their index.
    pub(crate) fn with_others<'a>(
        &'a mut self,
        key: SlotKey,
    ) -> Option<(&'a mut Slot, impl Fn(u32) -> Option<&'a Slot>)> {
        let (before, rest) = self.entries.split_at_mut_checked(key.index as usize)?;
        let (own, after) = rest.split_first_mut().filter(|it| it.0.generation == key.generation)?;
        let (before, after): (&'a [SlotCell], &'a [SlotCell]) = (before, after);
        let other = move |index: u32| {
            let entry = match index.checked_sub(key.index + 1) {
                Some(offset) => after.get(offset as usize),
                None => before.get(index as usize),
            };
            entry?.slot.as_deref()
        };
        Some((own.slot.as_deref_mut()?, other))
    }
}
