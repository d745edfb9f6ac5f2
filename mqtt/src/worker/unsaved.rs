//! Handles sessions whose journal is incomplete because a disk write failed.
//!
//! The affected messages were refused to their senders but remain in the session's queue, so a
//! retry is recognised as a duplicate. Until a full snapshot of the session is written, it refuses
//! all other QoS 1/2 messages. Otherwise each retry by a peer would add another copy.

use std::collections::VecDeque;

use super::Worker;
use super::mail::SlotKey;
use crate::ports::{BUSY, Outcome};
use crate::session_store::Unwritten;

/// Number of sessions rewritten per batch once the disk accepts writes again.
const AT_ONCE: usize = 64;

#[derive(Default)]
pub(super) struct Unsaved {
    waiting: VecDeque<SlotKey>,
    /// The sessions being rewritten, and the number of their store batch.
    trying: Option<(u64, Vec<SlotKey>)>,
}

impl Unsaved {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.trying.is_none()
    }
}

impl Worker {
    /// Updates the set of unsaved sessions from the store's result for all batches up to `batch`.
    pub(super) fn settle_unsaved(&mut self, batch: u64, unwritten: Option<Vec<Unwritten>>) {
        if let Some((_, tried)) = self.unsaved.trying.take_if(|(of, _)| *of <= batch) {
            for key in tried {
                if let Some(slot) = self.slots.get_mut(key) {
                    slot.unsaved = false;
                }
            }
        }
        match unwritten {
            Some(unwritten) => unwritten.into_iter().for_each(|of| self.note_unsaved(of)),
            None => self.save(AT_ONCE),
        }
    }

    fn note_unsaved(&mut self, Unwritten { client_id, messages }: Unwritten) {
        // Skip a session that has moved: its new worker writes a full snapshot.
        let place = self.shared.clients.place(&client_id).filter(|place| place.worker == self.id);
        let Some(key) = place.map(|place| place.key) else { return };
        let Some(slot) = self.slots.get_mut(key) else { return };
        slot.session.expect_again(messages);
        if !std::mem::replace(&mut slot.unsaved, true) {
            self.unsaved.waiting.push_back(key);
        }
    }

    /// Rewrites one unsaved session per housekeeping pass, to probe whether the disk accepts
    /// writes.
    pub(super) fn try_to_save(&mut self) {
        self.save(1);
    }

    fn save(&mut self, count: usize) {
        if self.unsaved.waiting.is_empty() || self.unsaved.trying.is_some() {
            return;
        }
        let count = count.min(self.unsaved.waiting.len());
        let keys: Vec<_> = self.unsaved.waiting.drain(..count).collect();
        for key in &keys {
            let slot = self.slots.get(*key);
            let messages = slot.into_iter().flat_map(|slot| slot.session.messages());
            let messages: Vec<_> = messages.collect();
            self.journal_whole(*key, &messages);
        }
        self.send_store_now();
        self.unsaved.trying = Some((self.stored_last(), keys));
    }

    /// Refuses a message with `BUSY`, so that its sender retries later.
    pub(super) fn refuse_for_now(&mut self, ticket: u32) {
        self.tickets.hold(ticket);
        self.release(ticket, Outcome::Refused(BUSY));
    }
}
