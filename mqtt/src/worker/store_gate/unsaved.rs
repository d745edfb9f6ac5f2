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
    /// The sessions being rewritten, and the number of their store batch.
    rewriting: Option<(u64, Vec<SlotKey>)>,
}

impl Unsaved {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rewriting.is_none()
    }

    /// Marks a session as unsaved after a failed journal write. `refused` are that write's
    /// messages.
    pub(super) fn add(&mut self, key: SlotKey, slot: &mut Slot, refused: Vec<MessageId>) {
        slot.session.expect_again(refused);
        if !std::mem::replace(&mut slot.unsaved, true) {
            self.waiting.push_back(key);
        }
    }

    /// Takes up to `count` sessions to rewrite. `None` if there are none, or a rewrite is under way.
    pub(super) fn next_to_rewrite(&mut self, count: usize) -> Option<Vec<SlotKey>> {
        let count = count.min(self.waiting.len());
        (count > 0 && self.rewriting.is_none()).then(|| self.waiting.drain(..count).collect())
    }

    pub(super) fn begin_rewrite(&mut self, batch: u64, keys: Vec<SlotKey>) {
        self.rewriting = Some((batch, keys));
    }

    /// Ends the rewrite if the store has answered its batch. If that write failed, the caller adds
    /// the sessions again.
    pub(super) fn end_rewrite(&mut self, answered: u64, slots: &mut Slots) {
        let Some((_, keys)) = self.rewriting.take_if(|(of, _)| *of <= answered) else { return };
        for key in keys {
            if let Some(slot) = slots.get_mut(key) {
                slot.unsaved = false;
            }
        }
    }
}
