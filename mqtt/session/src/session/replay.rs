//! Rebuilds a session from its journal or from an export.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use super::Session;
use crate::inbox::{Inbox, Queued, Spilled};
use crate::window::Released;
use crate::{
    DropReason, InboxEntry, JournalOp, Limits, Message, MessageId, SessionExport, SessionMeta,
};

/// An inconsistency found while replaying a session's journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The first op is not [`JournalOp::Meta`].
    #[error("the journal of a session does not begin with its meta data")]
    NoMeta,
    /// An inbox entry is assigned a packet ID, but was never enqueued or is already in flight.
    #[error("the journal marks entry {seq} as in flight, but the entry is not queued")]
    NotWaiting {
        /// The sequence number of the inbox entry.
        seq: u64,
    },
    /// An entry with this sequence number is already queued.
    #[error("the journal enqueues entry {seq} twice")]
    EnqueuedTwice {
        /// The sequence number of the inbox entry.
        seq: u64,
    },
    /// Two unfinished QoS 1 or 2 exchanges use the same packet ID, or one uses packet ID 0.
    #[error("the journal uses packet id {packet_id} for two flows")]
    PacketIdTaken {
        /// The duplicate or invalid packet ID.
        packet_id: u16,
    },
}

/// A session being rebuilt from journal operations, before its message bodies are attached.
struct Replay {
    session: Session,
    /// The waiting QoS 1 and 2 entries that were enqueued in order, which are usually all.
    in_order: Spilled,
    /// The other waiting entries.
    waiting: BTreeMap<u64, InboxEntry>,
    flying: VecDeque<(u16, InboxEntry)>,
}

impl Session {
    /// Rebuilds a disconnected session from any prefix of its journal, or from a [`Self::snapshot`]
    /// and the operations after it.
    ///
    /// `find` returns the messages that are already loaded. Other queued messages stay in the store
    /// until [`Self::refill`] requests them, but a missing in-flight message is counted as lost.
    /// For a fast start, `find` therefore only needs to cover [`in_flight_messages`].
    ///
    /// # Errors
    /// [`ReplayError`] when the ops contradict each other.
    pub fn replay(
        client_id: Arc<str>,
        limits: Arc<Limits>,
        ops: impl IntoIterator<Item = JournalOp>,
        find: impl FnMut(MessageId) -> Option<Arc<Message>>,
    ) -> Result<Self, ReplayError> {
        let mut ops = ops.into_iter();
        let Some(JournalOp::Meta(meta)) = ops.next() else { return Err(ReplayError::NoMeta) };
        let mut replay = Replay::new(client_id, limits, meta);
        ops.try_for_each(|op| replay.apply(op))?;
        Ok(replay.finish(find))
    }

    /// Continues a [`Self::replay`] with later ops that only change the queue: [`JournalOp::Enqueued`],
    /// [`JournalOp::Dropped`] and [`JournalOp::Took`]. The new messages stay in the store.
    pub fn replay_queue(&mut self, ops: Vec<JournalOp>) {
        for op in ops {
            match op {
                JournalOp::Enqueued(entry) => {
                    self.number_from(entry.seq.saturating_add(1));
                    self.inbox.put_spilled(entry);
                }
                JournalOp::Dropped { seq } => self.inbox.remove(seq),
                JournalOp::Took { message } => drop(self.taken.insert(message)),
                _ => debug_assert!(false, "{op:?} changes more than the queue"),
            }
        }
    }

    /// Raises the sequence number of the next inbox entry to at least `seq`. Call it if the session
    /// was rebuilt without the journal operations of already finished inbox entries. Those
    /// operations are still on disk, so their sequence numbers must not be reused.
    pub fn number_from(&mut self, seq: u64) {
        self.next_seq = self.next_seq.max(seq);
    }

    /// Returns the shortest journal that rebuilds this session. It replaces all earlier operations.
    #[must_use]
    pub fn snapshot(&self) -> Vec<JournalOp> {
        self.snapshot_ops().collect()
    }

    /// The operations of [`Self::snapshot`], without a copy of the queue.
    pub fn snapshot_ops(&self) -> impl Iterator<Item = JournalOp> {
        let subscriptions = self.subscriptions.sorted().into_iter();
        let released = self.window.released().iter();
        let mut flights = Vec::from_iter(self.window.flights());
        flights.sort_by_key(|it| it.queued.entry.seq);
        let parked = self.parked().into_iter().flat_map(Inbox::acked_entries);
        let queued = crate::merge_sorted(self.inbox.acked_entries(), parked, |it| it.seq);
        let flying = flights.into_iter().flat_map(|flight| {
            let (entry, packet_id) = (flight.queued.entry.clone(), flight.packet_id);
            let seq = entry.seq;
            [JournalOp::Enqueued(entry), JournalOp::InFlight { seq, packet_id }]
        });
        let mut held: Vec<_> = self.inbound.held_ids().collect();
        held.sort_unstable();
        let mut named: Vec<_> = self.inbound.named().collect();
        named.sort_unstable();
        let (held, named) = (held.into_iter(), named.into_iter());
        std::iter::once(JournalOp::Meta(self.meta.clone()))
            .chain(subscriptions.map(|(filter, options)| JournalOp::Subscribed { filter, options }))
            .chain(
                released.map(|&Released { packet_id, seq }| JournalOp::Released { seq, packet_id }),
            )
            .chain(flying)
            .chain(queued.map(JournalOp::Enqueued))
            .chain(held.map(|packet_id| JournalOp::Qos2Received { packet_id }))
            .chain(named.map(|(packet_id, message)| JournalOp::Qos2Begun { packet_id, message }))
            .chain(self.taken.iter().copied().map(|message| JournalOp::Took { message }))
    }
}

/// The IDs of the messages that are in flight after `ops`. A replay needs these to be loaded.
#[must_use]
pub fn in_flight_messages<Op: Borrow<JournalOp>>(
    ops: impl IntoIterator<Item = Op> + Clone,
) -> Vec<MessageId> {
    let sent = ops.clone().into_iter().filter_map(|op| match op.borrow() {
        JournalOp::InFlight { seq, .. } => Some(*seq),
        _ => None,
    });
    let sent: HashSet<u64> = sent.collect();
    if sent.is_empty() {
        return Vec::new();
    }
    let mut entries = HashMap::new();
    let mut flying = BTreeMap::new();
    for op in ops {
        match op.borrow() {
            JournalOp::Enqueued(entry) if sent.contains(&entry.seq) => {
                entries.insert(entry.seq, entry.message);
            }
            JournalOp::InFlight { seq, packet_id } => {
                flying.extend(entries.remove(seq).map(|id| (*packet_id, id)));
            }
            JournalOp::Released { packet_id, .. } | JournalOp::Acked { packet_id, .. } => {
                flying.remove(packet_id);
            }
            _ => {}
        }
    }
    flying.into_values().collect()
}

impl Replay {
    fn new(client_id: Arc<str>, limits: Arc<Limits>, meta: SessionMeta) -> Self {
        let session = Session::new(client_id, meta, limits);
        let (in_order, waiting, flying) = Default::default();
        Self { session, in_order, waiting, flying }
    }

    fn apply(&mut self, op: JournalOp) -> Result<(), ReplayError> {
        match op {
            JournalOp::Meta(meta) => self.session.meta = meta,
            JournalOp::Subscribed { filter, options } => {
                self.session.subscriptions.restore(filter, options);
            }
            JournalOp::Unsubscribed(filter) => {
                self.session.subscriptions.remove(&filter);
            }
            JournalOp::Enqueued(entry) => self.enqueue(entry)?,
            JournalOp::InFlight { seq, packet_id } => self.launch(seq, packet_id)?,
            JournalOp::Released { seq, packet_id } => self.release(seq, packet_id)?,
            JournalOp::Acked { packet_id, .. } => self.end_flow(packet_id),
            JournalOp::Dropped { seq } => drop(self.take_waiting(seq)),
            JournalOp::Qos2Received { packet_id } => {
                self.session.inbound.forget_unanswered(packet_id);
                self.session.inbound.add_held(packet_id);
            }
            JournalOp::Qos2Done { packet_id } => {
                self.session.inbound.forget_unanswered(packet_id);
                self.session.inbound.on_pubrel(packet_id);
            }
            JournalOp::Qos2Begun { packet_id, message } => {
                self.session.inbound.add_unanswered(packet_id, message);
            }
            JournalOp::Took { message } => {
                self.session.taken.insert(message);
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, entry: InboxEntry) -> Result<(), ReplayError> {
        let seq = entry.seq;
        let is_newest = (self.session.next_seq..u64::MAX).contains(&seq);
        self.saw(seq);
        if is_newest && entry.qos.is_acknowledged() {
            self.in_order.push_back(entry, None);
        } else if self.in_order.remove(seq).or(self.waiting.insert(seq, entry)).is_some() {
            return Err(ReplayError::EnqueuedTwice { seq });
        }
        Ok(())
    }

    fn take_waiting(&mut self, seq: u64) -> Option<InboxEntry> {
        self.in_order.remove(seq).or_else(|| self.waiting.remove(&seq))
    }

    fn launch(&mut self, seq: u64, packet_id: u16) -> Result<(), ReplayError> {
        self.check_id(packet_id)?;
        let entry = self.take_waiting(seq).ok_or(ReplayError::NotWaiting { seq })?;
        self.flying.push_back((packet_id, entry));
        Ok(())
    }

    /// Replays a `Released` operation: an outgoing QoS 2 message has reached the PUBREL stage. Its
    /// packet ID may be unknown so far, because a snapshot omits the earlier steps.
    fn release(&mut self, seq: u64, packet_id: u16) -> Result<(), ReplayError> {
        self.saw(seq);
        match self.position(packet_id) {
            Some(index) => {
                self.flying.remove(index);
            }
            None => self.check_id(packet_id)?,
        }
        self.session.window.add_released(Released { packet_id, seq });
        Ok(())
    }

    fn end_flow(&mut self, packet_id: u16) {
        if let Some(index) = self.position(packet_id) {
            self.flying.remove(index);
        } else if let Some(index) = self.session.window.find_released(packet_id) {
            self.session.window.remove_released(index);
        }
    }

    fn position(&self, packet_id: u16) -> Option<usize> {
        self.flying.iter().position(|(id, _)| *id == packet_id)
    }

    fn check_id(&self, packet_id: u16) -> Result<(), ReplayError> {
        let taken = self.position(packet_id).is_some()
            || self.session.window.find_released(packet_id).is_some();
        if taken || packet_id == 0 {
            return Err(ReplayError::PacketIdTaken { packet_id });
        }
        Ok(())
    }

    fn saw(&mut self, seq: u64) {
        self.session.next_seq = self.session.next_seq.max(seq.saturating_add(1));
    }

    fn finish(self, mut find: impl FnMut(MessageId) -> Option<Arc<Message>>) -> Session {
        let Self { mut session, mut in_order, mut waiting, flying } = self;
        for (packet_id, entry) in flying {
            match find(entry.message) {
                Some(message) => session.window.add(packet_id, Queued { entry, message }),
                None => session.drops.add_queued(&entry, DropReason::Lost),
            }
        }
        session.window.forget_free_run();
        session.window.sort_unsent();
        let last = waiting.last_key_value().map_or(0, |(seq, _)| *seq);
        waiting.extend(std::iter::from_fn(|| in_order.pop_before(last)).map(|it| (it.seq, it)));
        let limits = (session.may_spill(), &*session.limits);
        session.inbox = Inbox::restore(waiting.into_values(), in_order, limits, find);
        session
    }
}

/// Why a session could not be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// Another takeover happened in the meantime, so the given epoch is stale.
    #[error("the session was imported with epoch {given}, but has {current} already")]
    Fenced {
        /// The epoch that the session had when its previous owner exported it.
        current: u64,
        /// The epoch passed to the import.
        given: u64,
    },
    /// The operations received from the session's previous owner are not a valid journal.
    #[error("the exported session is not a valid journal")]
    Damaged(#[from] ReplayError),
}

impl Session {
    /// The messages that are in flight or queued in memory.
    pub fn messages(&self) -> impl Iterator<Item = Arc<Message>> {
        self.in_memory().map(|queued| Arc::clone(&queued.message))
    }

    /// Exports the whole session for its next owner. This copy then sends nothing and rejects
    /// messages ([`crate::DropReason::Moved`]), and should be dropped.
    ///
    /// Inbound QoS 2 publishes that are still being routed are not included. Wait for them first,
    /// or accept that their retransmissions are routed again.
    pub fn export(&mut self) -> SessionExport {
        self.moved = true;
        self.connection = None;
        self.unpark();
        let mut ops = self.snapshot();
        ops.extend(self.inbox.qos0_entries().cloned().map(JournalOp::Enqueued));
        let messages = self.messages().collect();
        SessionExport { client_id: Arc::clone(&self.client_id), ops, messages }
    }

    /// Rebuilds the session of a previous owner from its [`Self::export`], under the same or a newer
    /// epoch. Its spilled entries are moved, so the cost does not grow with a backlog. The session is
    /// disconnected and starts a new journal, so write [`Self::snapshot`] to that journal first.
    ///
    /// # Errors
    /// [`ImportError`]: `epoch` is older, or the export is damaged.
    pub fn import(
        mut previous: Self,
        epoch: u64,
        limits: Arc<Limits>,
    ) -> Result<Self, ImportError> {
        let current = previous.meta.epoch;
        if epoch < current {
            return Err(ImportError::Fenced { current, given: epoch });
        }
        previous.unpark();
        let spilled = previous.inbox.take_spilled();
        let export = previous.export();
        let messages = export.by_id();
        let find = |id| messages.get(&id).cloned();
        let mut session = Self::replay(export.client_id, limits, export.ops, find)?;
        session.inbox.append_spilled(spilled);
        session.number_from(previous.next_seq);
        session.meta.epoch = epoch;
        Ok(session)
    }
}
