//! Tracks sessions whose journal is incomplete because a disk write failed.
//!
//! The affected messages were refused to their senders but remain in the session's queue, so a
//! retry is recognised as a duplicate. Until a full snapshot of the session is written, it refuses
//! all other QoS 1/2 messages. Otherwise each retry by a peer would add another copy.

use std::collections::VecDeque;

use spanmq_session::MessageId;

use crate::worker::mail::SlotKey;
use crate::worker::slot::{Slot, Slots};

#[derive(Default)]
pub(super) struct Unsaved {
    waiting: VecDeque<SlotKey>,
    /// The number of the store batch that is writing full snapshots of sessions after a failed
    /// journal write, and those sessions.
    rewriting: Option<(u64, Vec<SlotKey>)>,
}

impl Unsaved {
    #[cfg(test)]
    pub(super) fn of(waiting: impl Into<VecDeque<SlotKey>>) -> Self {
        Self { waiting: waiting.into(), rewriting: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rewriting.is_none()
    }

    /// Marks a session as needing a full snapshot, because a write to its journal failed. `refused`
    /// are the messages of that write, which their senders will retry.
    pub(super) fn add(&mut self, key: SlotKey, slot: &mut Slot, refused: Vec<MessageId>) {
        slot.session.expect_again(refused);
        if !std::mem::replace(&mut slot.unsaved, true) {
            self.waiting.push_back(key);
        }
    }

    /// Takes up to `count` sessions whose full snapshot must be written to the journal. Returns
    /// `None` if there are none, or if earlier snapshots are still being written.
    pub(super) fn next_to_rewrite(&mut self, count: usize) -> Option<Vec<SlotKey>> {
        let count = count.min(self.waiting.len());
        (count > 0 && self.rewriting.is_none()).then(|| self.waiting.drain(..count).collect())
    }

    pub(super) fn begin_rewrite(&mut self, batch: u64, keys: Vec<SlotKey>) {
        self.rewriting = Some((batch, keys));
    }

    /// Marks the sessions whose snapshots were being written as saved, if the store has finished
    /// that batch (`answered` is the last finished one). If the write failed, the caller marks them
    /// as unsaved again.
    pub(super) fn end_rewrite(&mut self, answered: u64, slots: &mut Slots) {
        let Some((_, keys)) = self.rewriting.take_if(|(of, _)| *of <= answered) else { return };
        for key in keys {
            if let Some(slot) = slots.get_mut(key) {
                slot.unsaved = false;
            }
        }
    }
}
