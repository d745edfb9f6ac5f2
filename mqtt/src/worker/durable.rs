//! Batches a tick's writes to the session store, and delays acknowledgements and packets until
//! those writes complete.

use std::collections::VecDeque;
use std::sync::Arc;

use spanmq_session::{JournalOp, Message};
use tokio::sync::oneshot;

use super::Worker;
use super::mail::SlotKey;
use super::shared::Shared;
use super::slot::Slot;
use crate::ports::{BUSY, Outcome};
use crate::session_store::{Records, StoreBatch, StoreHandle, Unwritten};

/// Number of pending journal records that forces a write even if nothing waits for them. Fewer are
/// written with the next awaited record, or in the next housekeeping pass.
const UNAWAITED_MAX: usize = 1_024;

/// One worker's pending writes to the session store. Without a store (durability `memory`), nothing
/// is delayed.
pub(super) struct StoreOutbox {
    handle: Option<StoreHandle>,
    /// Number of the batch that this tick will send. The store confirms batches in order.
    batch: u64,
    /// Number of the last batch for which the store has reported a result.
    answered: u64,
    records: Records,
    /// Whether something waits for `records` to be written, so they must be sent in this tick.
    awaited: bool,
    tickets: Vec<u32>,
    waiting: VecDeque<(u64, Vec<u32>)>,
    gated: VecDeque<(u64, SlotKey)>,
    waiters: Vec<(u64, oneshot::Sender<bool>)>,
}

impl StoreOutbox {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            handle: shared.store.clone(),
            batch: 1,
            answered: 0,
            records: Records::default(),
            awaited: false,
            tickets: Vec::new(),
            waiting: VecDeque::new(),
            gated: VecDeque::new(),
            waiters: Vec::new(),
        }
    }
}

impl Worker {
    /// Queues a session's collected ops for the store. Holds back packets that must not be sent
    /// before these ops are written (`JournalOp::goes_before_the_packet`).
    pub(super) fn journal(&mut self, key: SlotKey) {
        self.journal_enqueued(key, None, None);
    }

    /// Like `journal`, for a delivery: also stores the message body once, and delays the
    /// publisher's acknowledgement until the write completes.
    pub(super) fn journal_enqueued(
        &mut self,
        key: SlotKey,
        body: Option<&Arc<Message>>,
        ticket: Option<u32>,
    ) {
        if self.scratch.ops.is_empty() {
            return;
        }
        if self.store.handle.is_none() {
            self.scratch.ops.clear();
            return;
        }
        let Some(slot) = self.slots.get_mut(key) else {
            self.scratch.ops.clear();
            return;
        };
        if let Some(body) = body {
            self.store.records.body(body);
        }
        slot.journaled = true;
        // After a failover, the new primary knows only the subscriptions that were replicated.
        let subscribes = |op: &JournalOp| {
            matches!(op, JournalOp::Subscribed { .. } | JournalOp::Unsubscribed(_))
                && self.shared.is_replicated()
        };
        let gates = self.scratch.ops.iter().any(|op| op.goes_before_the_packet() || subscribes(op));
        self.store.awaited |= !self.scratch.ops.iter().all(JournalOp::may_wait);
        self.store.records.ops(&slot.client.client_id, self.scratch.ops.drain(..));
        if gates && let Some(conn) = slot.conn.as_mut() {
            conn.output.hold_until(self.store.batch);
            self.store.gated.push_back((self.store.batch, key));
        }
        if let Some(ticket) = ticket {
            self.tickets.hold(ticket);
            self.store.tickets.push(ticket);
        }
        self.flusher.arm();
    }

    /// Delays the acknowledgement of a duplicate until all journal writes so far are replicated.
    /// The session already has the message, but the journal's replicas may not.
    pub(super) fn await_copies(&mut self, ticket: Option<u32>) {
        if let Some(ticket) = ticket
            && self.shared.is_replicated()
        {
            self.tickets.hold(ticket);
            self.store.tickets.push(ticket);
            self.store.awaited = true;
            self.flusher.arm();
        }
    }

    /// Holds back a reconnected client's output until the journal is replicated, because the
    /// messages that are resent to it may not be replicated yet.
    pub(super) fn hold_for_copies(&mut self, key: SlotKey) {
        if self.shared.is_replicated()
            && let Some(slot) = self.slots.get_mut(key).filter(|slot| slot.journaled)
            && let Some(conn) = slot.conn.as_mut()
        {
            conn.output.hold_until(self.store.batch);
            self.store.gated.push_back((self.store.batch, key));
        }
    }

    /// Whether there is a session store, so that sessions survive a restart.
    pub(super) fn has_store(&self) -> bool {
        self.store.handle.is_some()
    }

    /// Whether this tick has collected any records for the store.
    pub(super) fn has_records(&self) -> bool {
        !self.store.records.is_empty()
    }

    /// Number of the last batch sent to the store. [`Worker::on_stored`] is called when it is
    /// written.
    pub(super) fn stored_last(&self) -> u64 {
        self.store.batch - 1
    }

    /// Whether the store has reported a result for every batch sent to it.
    pub(super) fn is_stored(&self) -> bool {
        self.store.answered == self.stored_last()
    }

    /// Sends the tick's batch to the store if something waits for it or it has become large.
    pub(super) fn send_store(&mut self) {
        if self.store.awaited || self.store.records.len() >= UNAWAITED_MAX {
            self.send_store_now();
        }
    }

    /// Schedules the pending records for writing even though nothing waits for them.
    pub(super) fn flush_unawaited(&mut self) {
        if !self.store.records.is_empty() {
            self.store.awaited = true;
            self.flusher.arm();
        }
    }

    /// Sends all pending records to the store.
    pub(super) fn send_store_now(&mut self) {
        if self.store.records.is_empty() && self.store.tickets.is_empty() {
            return;
        }
        let Some(handle) = &self.store.handle else { return };
        let records = std::mem::take(&mut self.store.records);
        let tickets = std::mem::take(&mut self.store.tickets);
        let batch = self.store.batch;
        (self.store.batch, self.store.awaited) = (batch + 1, false);
        self.store.waiting.push_back((batch, tickets));
        handle.write(StoreBatch { worker: self.id, batch, records });
    }

    /// Handles the store's result for all batches up to `batch`. `unwritten` is set on failure.
    pub(super) fn on_stored(&mut self, batch: u64, unwritten: Option<Vec<Unwritten>>) {
        self.store.answered = batch;
        let written = unwritten.is_none();
        // Do this before answering, because a refused sender may retry immediately.
        self.settle_unsaved(batch, unwritten);
        let outcome = if written { Outcome::Held } else { Outcome::Refused(BUSY) };
        while self.store.waiting.front().is_some_and(|(of, _)| *of <= batch) {
            let Some((_, tickets)) = self.store.waiting.pop_front() else { break };
            for ticket in tickets {
                self.release(ticket, outcome);
            }
        }
        for (_, waiter) in self.store.waiters.extract_if(.., |(of, _)| *of <= batch) {
            // The receiver may have been dropped.
            let _ = waiter.send(written);
        }
        while self.store.gated.front().is_some_and(|(of, _)| *of <= batch) {
            let Some((_, key)) = self.store.gated.pop_front() else { break };
            if let Some(output) = self.slots.output(key) {
                let was_full = output.is_gate_full();
                output.stored(batch);
                self.send_later(key);
                if was_full {
                    self.mark_dirty(key);
                }
            }
        }
        self.send_peers_stored(batch);
    }

    /// Loads spilled messages from the store once the session's in-memory queue has drained.
    pub(super) fn refill(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        if slot.session.spilled_messages() == 0 {
            return;
        }
        let Some(handle) = self.store.handle.clone() else { return };
        let mut ids = Vec::new();
        slot.session.refill(&mut ids);
        if ids.is_empty() {
            return;
        }
        // Messages spilled in this tick must be written before they can be loaded.
        self.send_store_now();
        let mailbox = self.mailbox().clone();
        handle.load(ids, move |messages| {
            mailbox.send(crate::worker::mail::Mail::Task(Box::new(move |worker| {
                if let Some(slot) = worker.slots.get_mut(key) {
                    slot.session.loaded(messages, &mut worker.scratch.ops);
                    worker.journal(key);
                    worker.mark_dirty(key);
                }
            })));
        });
    }

    /// Deletes the journal entries of a session that has ended or moved away.
    pub(super) fn forget_journal(&mut self, slot: &Slot) {
        if self.store.handle.is_some() && slot.journaled {
            self.store.records.forget(slot.client.client_id.clone());
            self.store.awaited = true;
            self.flusher.arm();
        }
    }

    /// Deletes a session that has moved away from the store. The write is sent immediately, because
    /// the session may return to another worker before this tick ends.
    pub(crate) fn forget_in_store(&mut self, client_id: &Arc<str>) {
        if self.store.handle.is_some() {
            self.store.records.forget(client_id.clone());
            self.send_store_now();
        }
    }

    /// Journals a batch of a link buffer. The result is that of [`Worker::when_stored`].
    pub(crate) fn keep_link_batch(&mut self, batch: crate::LinkBatch) -> oneshot::Receiver<bool> {
        self.store.records.link_batch(batch);
        self.when_stored()
    }

    /// Returns a receiver that completes when the records collected so far are written, with false
    /// if the write failed.
    pub(crate) fn when_stored(&mut self) -> oneshot::Receiver<bool> {
        let (waiter, stored) = oneshot::channel();
        if self.store.records.is_empty() {
            let _ = waiter.send(true);
        } else {
            self.store.waiters.push((self.store.batch, waiter));
            self.store.awaited = true;
        }
        stored
    }

    /// Writes a full snapshot of a new or moved persistent session to the journal.
    pub(super) fn journal_whole(&mut self, key: SlotKey, messages: &[Arc<Message>]) {
        if self.store.handle.is_none() {
            return;
        }
        let Some(slot) = self.slots.get_mut(key) else { return };
        if !slot.session.is_persistent() {
            return;
        }
        slot.journaled = true;
        for message in messages.iter().filter(|message| message.qos.is_acknowledged()) {
            self.store.records.body(message);
        }
        self.store.records.replace(slot.client.client_id.clone(), slot.session.snapshot());
        self.store.awaited = true;
        self.flusher.arm();
    }
}
