//! Tracks sessions whose journal is incomplete because a disk write failed.
//!
//! The affected messages were refused to their senders but remain in the session's queue, so a
//! retry is recognised as a duplicate. Until a full snapshot of the session is written, it refuses
//! all other QoS 1/2 messages. Otherwise each retry by a peer would add another copy.

use std::collections::VecDeque;
use std::sync::Arc;

use spanmq_session::MessageId;

use super::StoreGate;
use crate::session_store::{StoreHandle, Unwritten};
use crate::worker::clients::Clients;
use crate::worker::mail::SlotKey;
use crate::worker::slot::{Slot, Slots};

#[derive(Default)]
pub(super) struct Unsaved {
    waiting: VecDeque<SlotKey>,
    /// The number of the store batch that is writing full snapshots of sessions after a failed
    /// journal write, and those sessions.
    rewriting: Option<(u64, Vec<SlotKey>)>,
    /// From [`StoreHandle::count_unsaved`], while there are any.
    count: Option<Arc<()>>,
}

impl Unsaved {
    #[cfg(test)]
    pub(super) fn of(waiting: impl Into<VecDeque<SlotKey>>) -> Self {
        Self { waiting: waiting.into(), ..Self::default() }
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

impl StoreGate {
    pub(super) fn note_unwritten(
        &mut self,
        unwritten: Vec<Unwritten>,
        slots: &mut Slots,
        clients: &Clients,
    ) {
        for Unwritten { client_id, messages } in unwritten {
            // Skip a session that has moved: its new worker writes a full snapshot.
            if let Some(place) = clients.place(&client_id).filter(|it| it.worker == self.worker)
                && let Some(slot) = slots.get_mut(place.key)
            {
                self.unsaved.add(place.key, slot, messages);
            }
        }
        self.report_unsaved();
    }

    /// Writes again one of the sessions whose journal write failed, to test whether the disk
    /// accepts writes.
    pub(in crate::worker) fn probe_disk(&mut self, slots: &mut Slots) {
        self.rewrite(1, slots);
    }

    pub(super) fn rewrite(&mut self, count: usize, slots: &mut Slots) {
        while let Some(keys) = self.unsaved.next_to_rewrite(count) {
            for &key in &keys {
                slots.get_mut(key).into_iter().for_each(|slot| self.journal_all(slot));
            }
            self.send_now();
            self.unsaved.begin_rewrite(self.last_sent(), keys);
            // If those sessions have ended or moved, nothing was sent, and no answer will come.
            self.unsaved.end_rewrite(self.answered, slots);
        }
        self.report_unsaved();
    }

    fn report_unsaved(&mut self) {
        let handle = self.handle.as_ref().filter(|_| !self.unsaved.is_empty());
        self.unsaved.count = handle.map(StoreHandle::count_unsaved);
    }
}
