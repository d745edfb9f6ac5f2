//! What a tick wants written to the session store, and what waits until it is.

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

/// Ops for which nobody waits go to the store with the next ones that somebody waits for, with the
/// next housekeeping pass, or once they are so many.
const UNAWAITED_MAX: usize = 1_024;

/// The store as one worker uses it. Without a store (durability `memory`) nothing waits.
pub(super) struct StoreOutbox {
    handle: Option<StoreHandle>,
    /// Number of the batch that this tick will send; batches are answered in order.
    batch: u64,
    /// The last batch that was answered.
    answered: u64,
    records: Records,
    /// Somebody waits for `records`.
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
    /// Hands the collected ops of a session to the store. Packets that must not leave before
    /// them wait (`JournalOp::goes_before_the_packet`).
    pub(super) fn journal(&mut self, key: SlotKey) {
        self.journal_enqueued(key, None, None);
    }

    /// The same for a delivery: the body goes in once, and the publisher's answer waits.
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
        // The next server of a home knows only the subscriptions that its copy has.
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

    /// A session has this message already, but the copies of the journal may not: the answer to the repeat
    /// waits for all that is written so far.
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

    /// The same for a client that is back: what it is sent again may not be confirmed yet.
    pub(super) fn hold_for_copies(&mut self, key: SlotKey) {
        if self.shared.is_replicated()
            && let Some(slot) = self.slots.get_mut(key).filter(|slot| slot.journaled)
            && let Some(conn) = slot.conn.as_mut()
        {
            conn.output.hold_until(self.store.batch);
            self.store.gated.push_back((self.store.batch, key));
        }
    }

    /// Whether anything outlives this run of the node.
    pub(super) fn has_store(&self) -> bool {
        self.store.handle.is_some()
    }

    /// Whether this tick has something for the store so far.
    pub(super) fn has_records(&self) -> bool {
        !self.store.records.is_empty()
    }

    /// Number of the batch that was sent last; [`Worker::on_stored`] tells when it is written.
    pub(super) fn stored_last(&self) -> u64 {
        self.store.batch - 1
    }

    /// Whether the store has answered all that it was sent.
    pub(super) fn is_stored(&self) -> bool {
        self.store.answered == self.stored_last()
    }

    /// Sends the tick's batch, if anybody waits for it or it has become long.
    pub(super) fn send_store(&mut self) {
        if self.store.awaited || self.store.records.len() >= UNAWAITED_MAX {
            self.send_store_now();
        }
    }

    /// What nobody waits for has waited long enough.
    pub(super) fn flush_unawaited(&mut self) {
        if !self.store.records.is_empty() {
            self.store.awaited = true;
            self.flusher.arm();
        }
    }

    /// Sends what is collected for the store.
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

    /// The store has written everything up to `batch`, or could not.
    pub(super) fn on_stored(&mut self, batch: u64, unwritten: Option<Vec<Unwritten>>) {
        self.store.answered = batch;
        let written = unwritten.is_none();
        // Before the answers: who is refused may come again at once.
        self.settle_unsaved(batch, unwritten);
        let outcome = if written { Outcome::Held } else { Outcome::Refused(BUSY) };
        while self.store.waiting.front().is_some_and(|(of, _)| *of <= batch) {
            let Some((_, tickets)) = self.store.waiting.pop_front() else { break };
            for ticket in tickets {
                self.release(ticket, outcome);
            }
        }
        for (_, tell) in self.store.waiters.extract_if(.., |(of, _)| *of <= batch) {
            // Whoever waited may have gone.
            let _ = tell.send(written);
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

    /// Asks the store for messages that were spilled, once memory has drained.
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
        // What was spilled in this tick must be written before it is asked for.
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

    /// The session has ended or left: its journal goes.
    pub(super) fn forget_journal(&mut self, slot: &Slot) {
        if self.store.handle.is_some() && slot.journaled {
            self.store.records.forget(slot.client.client_id.clone());
            self.store.awaited = true;
            self.flusher.arm();
        }
    }

    /// Removes a session that has left from the store: at once, as it may be back on another worker
    /// before this tick ends.
    pub(crate) fn forget_in_store(&mut self, client_id: &Arc<str>) {
        if self.store.handle.is_some() {
            self.store.records.forget(client_id.clone());
            self.send_store_now();
        }
    }

    /// Keeps a batch of a link buffer; answers as [`Worker::when_stored`].
    pub(crate) fn keep_link_batch(&mut self, batch: crate::LinkBatch) -> oneshot::Receiver<bool> {
        self.store.records.link_batch(batch);
        self.when_stored()
    }

    /// Waits until the store has written what this tick has collected so far; false: it could not.
    pub(crate) fn when_stored(&mut self) -> oneshot::Receiver<bool> {
        let (tell, stored) = oneshot::channel();
        if self.store.records.is_empty() {
            let _ = tell.send(true);
        } else {
            self.store.waiters.push((self.store.batch, tell));
            self.store.awaited = true;
        }
        stored
    }

    /// Writes a session that came from elsewhere, or is new, into the journal.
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
