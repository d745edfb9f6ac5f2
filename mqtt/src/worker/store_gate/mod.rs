//! Batches a tick's writes to the session store, and holds back acknowledgements and packets until
//! the journal has confirmed those writes.

mod unsaved;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::{JournalOp, Message, MessageId};
use tokio::sync::oneshot;

use self::unsaved::Unsaved;
use super::Flusher;
use super::clients::Clients;
use super::mail::SlotKey;
use super::peer_batch::PeerBatch;
use super::slot::{Slot, Slots};
use super::ticket::Tickets;
use crate::ports::{BUSY, Outcome};
use crate::session_store::{
    LeftoverQueue, LinkBatch, Loaded, Records, StoreBatch, StoreHandle, Stored,
};

/// Number of pending journal records that forces a write even if nothing waits for them. Below this
/// number, they are written with the next record that something waits for, or in the next
/// housekeeping pass.
const UNAWAITED_MAX: usize = 1_024;
/// After a failed journal write, the affected sessions are written again in full. This is the
/// maximum number of them per batch, once the disk accepts writes again.
const REWRITES_MAX: usize = 64;

/// One worker's pending writes to the session store, and everything that waits for them. Without a
/// store (durability `memory`), nothing is held back.
pub(crate) struct StoreGate {
    worker: u16,
    handle: Option<StoreHandle>,
    flusher: Rc<Flusher>,
    /// Number of the store batch that this tick will send. The store confirms batches in order.
    batch: u64,
    /// Number of the last batch for which the store has reported a result.
    answered: u64,
    records: Records,
    /// Whether something waits for `records` to be written, so they must be sent in this tick.
    awaited: bool,
    /// The tickets that wait for `records`.
    tickets: Vec<u32>,
    // Each entry of the lists below starts with a batch number, and waits until the store confirms
    // that batch.
    held_tickets: VecDeque<(u64, Vec<u32>)>,
    held_outputs: VecDeque<(u64, SlotKey)>,
    /// The value of `answered` when held output was last checked, and since when it has had it.
    stuck_at: Option<(u64, Instant)>,
    /// QoS 2 publishes for peers that wait for the journal. Bounded by Receive Maximum.
    held_peers: VecDeque<(u64, Vec<PeerBatch>)>,
    refused_peers: Vec<PeerBatch>,
    waiters: Vec<(u64, oneshot::Sender<bool>)>,
    unsaved: Unsaved,
}

/// Work that was held back for a journal write and may now proceed.
pub(super) enum Released {
    /// Tickets to release with the outcome from [`StoreGate::confirm`].
    Tickets(Vec<u32>),
    /// A connection whose held output may be written.
    Output(SlotKey),
    /// QoS 2 publishes that may now be forwarded to peers.
    Peers(Vec<PeerBatch>),
    /// QoS 2 publishes that must not reach peers, because the journal may lack their IDs.
    RefusedPeers(Vec<PeerBatch>),
}

impl StoreGate {
    pub(super) fn new(worker: u16, handle: Option<StoreHandle>, flusher: Rc<Flusher>) -> Self {
        Self {
            worker,
            handle,
            flusher,
            batch: 1,
            answered: 0,
            records: Records::default(),
            awaited: false,
            tickets: Vec::new(),
            held_tickets: VecDeque::new(),
            held_outputs: VecDeque::new(),
            stuck_at: None,
            held_peers: VecDeque::new(),
            refused_peers: Vec::new(),
            waiters: Vec::new(),
            unsaved: Unsaved::default(),
        }
    }

    /// Whether there is a session store, so that sessions survive a restart.
    pub(super) fn is_enabled(&self) -> bool {
        self.handle.is_some()
    }

    /// Starts to write to the journal, unless that has begun already. Returns whether it had not.
    pub(super) fn enable(&mut self, handle: &StoreHandle) -> bool {
        self.handle.replace(handle.clone()).is_none()
    }

    /// Whether this tick has collected any records.
    pub(super) fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    /// Whether a failed write has left any session's journal incomplete.
    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Moves a session's journal operations from `ops` into this tick's batch, and returns whether
    /// it did so. Holds back packets that must not be sent before the operations are written
    /// (`JournalOp::goes_before_the_packet`).
    pub(super) fn journal(
        &mut self,
        key: SlotKey,
        slot: &mut Slot,
        ops: &mut Vec<JournalOp>,
    ) -> bool {
        if !self.is_enabled() {
            ops.clear();
            return false;
        }
        slot.journaled = true;
        // Delay SUBACK and UNSUBACK until the change is confirmed, or a crash could lose it.
        let subscribes = |op: &JournalOp| {
            matches!(op, JournalOp::Subscribed { .. } | JournalOp::Unsubscribed(_))
        };
        let gates = ops.iter().any(|op| op.goes_before_the_packet() || subscribes(op));
        self.awaited |= !ops.iter().all(JournalOp::may_wait);
        self.records.ops(&slot.client.client_id, ops);
        if gates {
            self.hold_output(key, slot);
        }
        self.flusher.arm();
        true
    }

    /// Stores the body of a message whose delivery was just journaled, and delays the publisher's
    /// acknowledgement until the write completes.
    pub(super) fn journal_body(
        &mut self,
        message: &Arc<Message>,
        ticket: Option<u32>,
        tickets: &mut Tickets,
    ) {
        self.records.body(message);
        if let Some(ticket) = ticket {
            tickets.hold(ticket);
            self.tickets.push(ticket);
        }
    }

    /// Writes a full snapshot of a new or moved persistent session to the journal.
    pub(super) fn journal_whole(&mut self, slot: &mut Slot, messages: &[Arc<Message>]) {
        if !self.is_enabled() || !slot.session.is_persistent() {
            return;
        }
        slot.journaled = true;
        for message in messages.iter().filter(|message| message.qos.is_acknowledged()) {
            self.records.queued_body(message);
        }
        self.records.replace(slot.client.client_id.clone(), slot.session.snapshot_ops());
        self.send_this_tick();
    }

    /// Like [`Self::journal_whole`], with the bodies of all messages that the session has in memory.
    pub(super) fn journal_all(&mut self, slot: &mut Slot) {
        let messages = Vec::from_iter(slot.session.messages());
        self.journal_whole(slot, &messages);
    }

    /// Journals a batch of messages from a link's buffer. The result is that of
    /// [`Self::when_stored`].
    pub(crate) fn journal_link_batch(&mut self, batch: LinkBatch) -> oneshot::Receiver<bool> {
        self.records.link_batch(batch);
        self.when_stored()
    }

    /// Deletes the journal entries of a session that has ended.
    pub(super) fn forget(&mut self, slot: &Slot) {
        if self.is_enabled() && slot.journaled {
            self.records.forget(slot.client.client_id.clone());
            self.send_this_tick();
        }
    }

    /// Loads queued messages that were spilled from memory to the store. The store works in order,
    /// so the load sees what this tick has spilled and precedes any later deletion.
    pub(super) fn load(
        &mut self,
        ids: Vec<MessageId>,
        answer: impl FnOnce(Loaded) + Send + 'static,
    ) {
        self.send_now();
        if let Some(handle) = &self.handle {
            handle.load(ids, answer);
        }
    }

    /// Writes the group messages of an ending session under `owner`, with the `bodies` that are in memory.
    pub(super) fn journal_leftovers(
        &mut self,
        owner: Arc<str>,
        queue: &LeftoverQueue,
        bodies: &[Arc<Message>],
    ) {
        bodies.iter().for_each(|it| self.records.queued_body(it));
        self.records.replace(owner, queue.ops());
        self.send_this_tick();
    }

    /// Removes a message from the leftovers of `owner`, and with the last one the owner.
    pub(super) fn end_leftover(&mut self, owner: &Arc<str>, seq: u64, is_last: bool) {
        match is_last {
            _ if !self.is_enabled() => return,
            true => self.records.forget(owner.clone()),
            false => self.records.ops(owner, &mut vec![JournalOp::Dropped { seq }]),
        }
        self.send_this_tick();
    }

    /// Delays the acknowledgement of a duplicate until all journal writes so far are replicated.
    /// The session already has the message, but the journal's replicas may not.
    pub(super) fn await_copies(&mut self, ticket: Option<u32>, tickets: &mut Tickets) {
        if let Some(ticket) = ticket
            && self.is_enabled()
        {
            tickets.hold(ticket);
            self.tickets.push(ticket);
            self.send_this_tick();
        }
    }

    /// Holds back a reconnected client's output until the journal is replicated, because the
    /// messages that are resent to it may not be replicated yet.
    pub(super) fn hold_for_copies(&mut self, key: SlotKey, slot: &mut Slot) {
        // A session that was resumed without an expiry writes no batch that would release the output.
        if self.is_enabled() && slot.journaled && slot.session.is_persistent() {
            self.hold_output(key, slot);
        }
    }

    fn hold_output(&mut self, key: SlotKey, slot: &mut Slot) {
        if let Some(conn) = &mut slot.conn {
            conn.output.gate.hold_until(self.batch);
            self.held_outputs.push_back((self.batch, key));
        }
    }

    /// How long output has been held without any answer from the store. Call it periodically.
    pub(super) fn stuck_for(&mut self, now: Instant) -> Duration {
        let unchanged = self.stuck_at.filter(|(answered, _)| *answered == self.answered);
        self.stuck_at =
            (!self.held_outputs.is_empty()).then(|| unchanged.unwrap_or((self.answered, now)));
        self.stuck_at.map_or(Duration::ZERO, |(_, since)| now - since)
    }

    /// The connections with held output, once for each hold.
    pub(super) fn held_outputs(&self) -> Vec<SlotKey> {
        self.held_outputs.iter().map(|(_, key)| *key).collect()
    }

    /// Holds back QoS 2 publishes for peers until the store confirms the last batch sent to it,
    /// which ensures that their QoS 2 state is journaled. If that batch is already confirmed,
    /// returns the publishes for the caller to send.
    pub(super) fn hold_peers(&mut self, batches: Vec<PeerBatch>) -> Option<Vec<PeerBatch>> {
        if self.answered == self.last_sent() {
            return Some(batches);
        }
        self.held_peers.push_back((self.last_sent(), batches));
        None
    }

    /// Returns a receiver that completes when the records collected so far are written, with false
    /// if the write failed.
    pub(crate) fn when_stored(&mut self) -> oneshot::Receiver<bool> {
        let (waiter, stored) = oneshot::channel();
        if self.records.is_empty() {
            let _ = waiter.send(true);
        } else {
            self.waiters.push((self.batch, waiter));
            self.awaited = true;
        }
        stored
    }

    /// Like [`Self::when_stored`], but also waits for the records that the store is writing already.
    pub(crate) fn when_all_stored(&mut self) -> oneshot::Receiver<bool> {
        if !self.records.is_empty() || self.last_sent() <= self.answered {
            return self.when_stored();
        }
        let (waiter, stored) = oneshot::channel();
        self.waiters.push((self.last_sent(), waiter));
        stored
    }

    fn send_this_tick(&mut self) {
        self.awaited = true;
        self.flusher.arm();
    }

    /// Schedules the pending records for writing even though nothing waits for them.
    pub(super) fn flush_unawaited(&mut self) {
        if self.has_records() {
            self.send_this_tick();
        }
    }

    /// Whether the tick's batch must be sent, because something waits for it or it has become large.
    pub(super) fn is_due(&self) -> bool {
        self.awaited && (self.has_records() || !self.tickets.is_empty()) && self.is_enabled()
            || self.records.len() >= UNAWAITED_MAX
    }

    /// Removes all tickets that wait for the journal.
    pub(super) fn take_tickets(&mut self) -> Vec<u32> {
        let peers = self
            .held_peers
            .drain(..)
            .flat_map(|(_, held)| held)
            .chain(self.refused_peers.drain(..));
        let held =
            self.held_tickets.drain(..).flat_map(|(_, held)| held).chain(self.tickets.drain(..));
        held.chain(peers.flat_map(|it| Vec::from_iter(it.awaited()))).collect()
    }

    /// Sends all pending records to the store.
    pub(super) fn send_now(&mut self) {
        if self.records.is_empty() && self.tickets.is_empty() {
            return;
        }
        let Some(handle) = &self.handle else { return };
        let (batch, records) = (self.batch, self.records.take());
        (self.batch, self.awaited) = (batch + 1, false);
        self.held_tickets.push_back((batch, std::mem::take(&mut self.tickets)));
        handle.write(StoreBatch { worker: self.worker, batch, records });
    }

    /// The batch that completes the records collected so far.
    pub(super) fn newest_batch(&self) -> u64 {
        if self.has_records() { self.batch } else { self.last_sent() }
    }

    pub(super) fn has_answered(&self, batch: u64) -> bool {
        batch <= self.answered
    }

    fn last_sent(&self) -> u64 {
        self.batch - 1
    }

    /// Records the store's result, and returns the outcome for the tickets that waited for it. The
    /// caller must then take everything from [`Self::next_released`].
    pub(super) fn confirm(
        &mut self,
        stored: Stored,
        slots: &mut Slots,
        clients: &Clients,
    ) -> Outcome {
        let Stored { batch, unwritten } = stored;
        self.answered = batch;
        let written = unwritten.is_none();
        // Finish the bookkeeping for sessions that this batch wrote again after a failed write. Do
        // so before releasing tickets, because a refused sender may retry immediately.
        self.unsaved.end_rewrite(batch, slots);
        match unwritten {
            Some(unwritten) => {
                // Also those that wait for a later batch: their flows may have begun in this one.
                self.refused_peers.extend(self.held_peers.drain(..).flat_map(|(_, held)| held));
                self.note_unwritten(unwritten, slots, clients);
            }
            None => self.rewrite(REWRITES_MAX, slots),
        }
        for (_, waiter) in self.waiters.extract_if(.., |(of, _)| *of <= batch) {
            // Ignore a send error: the task that waited for this write may have ended.
            let _ = waiter.send(written);
        }
        if written { Outcome::Held } else { Outcome::Refused(BUSY) }
    }

    /// Takes the next waiting item whose store batch is confirmed: tickets, a connection's output
    /// or publishes for peers. Tickets come first, so that their acknowledgements go to the socket
    /// together with the output that was held back.
    pub(super) fn next_released(&mut self) -> Option<Released> {
        let batch = self.answered;
        (pop_confirmed(&mut self.held_tickets, batch).map(Released::Tickets))
            .or_else(|| pop_confirmed(&mut self.held_outputs, batch).map(Released::Output))
            .or_else(|| pop_confirmed(&mut self.held_peers, batch).map(Released::Peers))
            .or_else(|| {
                let refused = std::mem::take(&mut self.refused_peers);
                (!refused.is_empty()).then_some(Released::RefusedPeers(refused))
            })
    }
}

fn pop_confirmed<T>(held: &mut VecDeque<(u64, T)>, batch: u64) -> Option<T> {
    held.pop_front_if(|(of, _)| *of <= batch).map(|(_, it)| it)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session_store::Unwritten;

    /// Creates a `StoreGate` that has sent batch 1 to a store that never runs.
    fn gate() -> StoreGate {
        let mut gate = StoreGate::new(
            0,
            Some(StoreHandle::new(Arc::default(), Default::default())),
            Rc::default(),
        );
        send_batch(&mut gate);
        gate
    }

    fn send_batch(gate: &mut StoreGate) {
        gate.records.forget("c".into());
        gate.send_now();
    }

    fn confirm(gate: &mut StoreGate, batch: u64, unwritten: Option<Vec<Unwritten>>) -> Outcome {
        gate.confirm(Stored { batch, unwritten }, &mut Slots::default(), &Clients::new())
    }

    #[test]
    fn publishes_for_peers_wait_until_the_last_journal_write_is_confirmed() {
        let mut gate = gate();
        assert!(gate.hold_peers(Vec::new()).is_none() && gate.next_released().is_none());
        assert_eq!(confirm(&mut gate, 1, None), Outcome::Held);
        assert!(matches!(gate.next_released(), Some(Released::Tickets(_))));
        assert!(matches!(gate.next_released(), Some(Released::Peers(_))));
        assert!(gate.hold_peers(Vec::new()).is_some());
    }

    #[test]
    fn publishes_for_peers_are_not_sent_after_a_failed_journal_write() {
        let mut gate = gate();
        send_batch(&mut gate);
        assert!(gate.hold_peers(Vec::new()).is_none());
        confirm(&mut gate, 1, Some(Vec::new()));
        confirm(&mut gate, 2, None);
        assert!(
            std::iter::from_fn(|| gate.next_released())
                .all(|it| matches!(it, Released::Tickets(_)))
        );
    }

    #[test]
    fn unsaved_sessions_that_have_left_do_not_hold_up_the_others() {
        let mut gate = gate();
        confirm(&mut gate, 1, Some(Vec::new()));
        gate.unsaved = Unsaved::of([SlotKey::default(); 2]);
        gate.probe_disk(&mut Slots::default());
        assert!(!gate.has_unsaved());
    }

    #[test]
    fn failed_journal_write_does_not_refuse_messages_of_later_batches() {
        let mut gate = gate();
        send_batch(&mut gate);
        assert_eq!(confirm(&mut gate, 1, Some(Vec::new())), Outcome::Refused(BUSY));
        assert!(gate.next_released().is_some());
        assert!(gate.next_released().is_none(), "batch 2 is still open");
    }
}
