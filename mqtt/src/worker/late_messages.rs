//! Forwards messages that arrive late for sessions that have moved to other nodes
//! (docs/guarantees.md).
//!
//! During a hand-over, every other node sends a fence: a marker that follows all messages that it
//! has routed to the session's former node so far. A node that cannot reach the former node cannot
//! send its fence. It keeps the messages that it has acknowledged in its queue or spool, and
//! delivers them to the former node later. The former node therefore keeps the session's filters,
//! forwards the messages from such nodes, and acknowledges them only when the new node has them.
//! This ends when a fence from each of those nodes has arrived.
//!
//! To be deleted with `handover`.
//!
//! The code is pure except for the lock and the journal, which stores the messages that no other
//! node has (`journal`). `T` identifies the sender that waits for a message's outcome.

mod journal;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use spanmq_session::{JournalOp, MatchedOptions, Message, MessageId, Overflow, QoS, SessionExport};
use spanmq_state::NodeId;
use spanmq_topic::Subscription;

use self::journal::{Journal, entry};
use super::slot::Subscriptions;
use crate::routing::table::{Subscriber, Table};
use crate::session_store::StoreHandle;

pub(crate) use self::journal::sources_of;

/// Maximum number of sessions that have moved to other nodes and still get late messages forwarded.
/// Beyond it, forwarding ends for the session that moved first.
const SESSIONS_MAX: usize = 10_000;
/// Maximum number of messages queued for forwarding, across all sessions. Beyond it, the session
/// with the most loses its oldest message. With `drop_newest`, the new message is refused
/// temporarily instead, which blocks all traffic from its node to this one.
const WAITING_MAX: usize = 100_000;
/// Maximum messages and bytes in one forwarded batch, chosen to fit into a frame.
const BATCH_MESSAGES: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;
/// Maximum number of moved sessions for which one call of `parts` returns a batch of messages to
/// forward.
const PARTS: usize = 32;

/// A message queued for forwarding to a moved session.
struct LateMessage<T> {
    message: Arc<Message>,
    options: MatchedOptions,
    /// Identifies the sender that waits for this message's outcome. `None` if the message is
    /// already acknowledged to its sender, in which case it is stored in the journal.
    token: Option<T>,
    /// The message's sequence number in the journal.
    kept: u64,
}

struct MovedSession<T> {
    client_id: Arc<str>,
    filters: Vec<Subscription>,
    /// Nodes that may still send messages for the session to this node, because they queued them
    /// before the session moved away.
    pending_sources: HashSet<NodeId>,
    /// Whether the session is still on this node but about to be removed.
    leaving: bool,
    waiting: VecDeque<LateMessage<T>>,
    /// Number of messages at the front of `waiting` that are being forwarded.
    in_flight: usize,
    /// An increasing sequence number that orders the sessions by the time they moved.
    number: u64,
}

struct Inner<T> {
    table: Table,
    left: slab::Slab<MovedSession<T>>,
    names: HashMap<Arc<str>, usize>,
    waiting: usize,
    next: u64,
    /// The index in `left` at which the round-robin choice of sessions to forward to continues, so
    /// that sessions on an unreachable node do not starve the others.
    cursor: usize,
    journal: Journal,
}

/// One batch of messages that arrived here after their session had moved away, to be forwarded to
/// the session's new node.
pub(crate) struct Part {
    pub(crate) client_id: Arc<str>,
    pub(crate) count: usize,
    pub(crate) export: SessionExport,
}

/// The sessions that have moved away from this node, and the messages to forward to them.
pub(crate) struct LateMessages<T> {
    /// Whether any moved session is tracked. Checked without the lock for each batch from a peer.
    any: AtomicBool,
    overflow: Overflow,
    inner: Mutex<Inner<T>>,
}

impl<T> LateMessages<T> {
    /// Starts with no moved sessions. If `store` is `None`, the messages queued for forwarding do
    /// not survive a restart.
    pub(crate) fn new(store: Option<StoreHandle>, overflow: Overflow) -> Self {
        let inner = Inner {
            table: Table::default(),
            left: slab::Slab::new(),
            names: HashMap::new(),
            waiting: 0,
            next: 0,
            cursor: 0,
            journal: Journal::new(store),
        };
        Self { any: AtomicBool::new(false), overflow, inner: Mutex::new(inner) }
    }

    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Starts to track a session that has moved to another node, so that its late messages are
    /// forwarded. `pending_sources` are the nodes that may still send such messages, and `arrived`
    /// has those that arrived after the session's state was copied to its new node. If the limit on
    /// tracked sessions evicts another one, returns the senders that waited for the outcome of the
    /// evicted session's messages.
    pub(crate) fn keep(
        &self,
        client_id: &Arc<str>,
        subscriptions: Subscriptions,
        pending_sources: impl IntoIterator<Item = NodeId>,
        arrived: impl IntoIterator<Item = (Arc<Message>, MatchedOptions)>,
    ) -> Vec<T> {
        let arrived = arrived.into_iter();
        let arrived = arrived.map(|(message, options)| LateMessage {
            message,
            options,
            token: None,
            kept: 0,
        });
        let (mut pending_sources, mut arrived) =
            (pending_sources.into_iter().collect::<HashSet<_>>(), arrived.collect());
        let mut inner = self.inner.lock();
        // Merge with this client ID's existing entry, if any. There is one if the session was
        // tracked before its removal from this node, or has moved away before.
        let mut in_flight = 0;
        if let Some(before) = inner.remove(client_id) {
            in_flight = before.in_flight;
            pending_sources.extend(&before.pending_sources);
            arrived = before.with(arrived);
        }
        if pending_sources.is_empty() && arrived.is_empty() {
            inner.journal.forget(client_id);
            self.note(&inner);
            return Vec::new();
        }
        (0..).zip(&mut arrived).for_each(|(number, waiting)| waiting.kept = number);
        let given_up = inner.evict_if_full();
        inner.journal.keep(client_id, &subscriptions, &pending_sources, &arrived);
        let slot = inner.add(client_id, subscriptions, pending_sources, arrived);
        inner.left[slot].in_flight = in_flight;
        self.note(&inner);
        given_up.map_or_else(Vec::new, MovedSession::tokens)
    }

    /// Queues a message from node `from` for forwarding to each moved session that subscribes to
    /// it. `token` is called once per session, and returns a value that identifies the waiting
    /// sender. Returns the number of matching sessions, and the tokens of the messages that were
    /// dropped because the forwarding queue is full.
    pub(crate) fn take(
        &self,
        from: NodeId,
        message: &Arc<Message>,
        is_here: impl Fn(&str) -> bool,
        mut token: impl FnMut() -> T,
    ) -> (usize, Vec<T>) {
        let mut inner = self.inner.lock();
        let Inner { table, left, waiting, .. } = &mut *inner;
        let mut matches = Vec::new();
        let is_own =
            |slot| left.get(slot as usize).is_some_and(|of| *of.client_id == *message.from);
        table.matches(message, is_own, &mut matches);
        let (mut wanted, mut refused) = (0, Vec::new());
        for (slot, options) in matches {
            let Some(of) = left.get_mut(slot as usize) else { continue };
            let counts = is_acknowledged(message, &options);
            let has_left = || of.leaving || !is_here(&of.client_id);
            if !counts || !of.pending_sources.contains(&from) || !has_left() {
                continue;
            }
            wanted += 1;
            if *waiting >= WAITING_MAX && self.overflow == Overflow::DropNewest {
                refused.push(token());
                continue;
            }
            *waiting += 1;
            let (message, token) = (message.clone(), Some(token()));
            of.waiting.push_back(LateMessage { message, options, token, kept: 0 });
        }
        while inner.waiting > WAITING_MAX
            && let Some(dropped) = inner.drop_oldest()
        {
            refused.extend(dropped.token);
        }
        (wanted, refused)
    }

    /// Sets whether a moving session is about to be removed from this node. While that is so, its
    /// messages are both delivered locally and queued for forwarding to its new node.
    pub(crate) fn leaving(&self, client_id: &str, leaving: bool) {
        let mut inner = self.inner.lock();
        let Some(&slot) = inner.names.get(client_id) else { return };
        if let Some(left) = inner.left.get_mut(slot) {
            left.leaving = leaving;
        }
    }

    /// Returns the nodes that may still hold messages for moved sessions, and a sequence number
    /// (the mark) that separates the sessions tracked so far from those that move later.
    pub(crate) fn pending_sources(&self) -> (HashSet<NodeId>, u64) {
        let inner = self.inner.lock();
        let nodes = inner.left.iter().flat_map(|(_, left)| left.pending_sources.iter().copied());
        (nodes.collect(), inner.next)
    }

    /// Records that `node` has no more messages for the moved sessions whose sequence number is
    /// below `upto`, a value from [`Self::pending_sources`]. Call it only when a fence (a marker
    /// behind all earlier messages) has arrived from `node` that was requested after `upto` was
    /// obtained.
    pub(crate) fn settled(&self, node: NodeId, upto: u64) {
        let mut inner = self.inner.lock();
        for (_, left) in inner.left.iter_mut().filter(|(_, left)| left.number < upto) {
            left.pending_sources.remove(&node);
        }
        let done =
            |left: &MovedSession<T>| left.pending_sources.is_empty() && left.waiting.is_empty();
        let done: Vec<Arc<str>> = inner
            .left
            .iter()
            .filter(|(_, left)| done(left))
            .map(|(_, left)| left.client_id.clone())
            .collect();
        for client_id in done {
            inner.end(&client_id);
        }
        self.note(&inner);
    }

    /// Returns one batch of messages to forward for each of up to `PARTS` moved sessions, which are
    /// chosen round-robin. The messages are flagged as possible duplicates.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let mut inner = self.inner.lock();
        let cursor = inner.cursor;
        let waits =
            |(slot, left): (usize, &MovedSession<T>)| (!left.waiting.is_empty()).then_some(slot);
        let mut slots: Vec<usize> = inner.left.iter().filter_map(waits).collect();
        let from = slots.partition_point(|slot| *slot < cursor);
        slots.rotate_left(from);
        slots.truncate(PARTS);
        inner.cursor = slots.last().map_or(0, |slot| slot + 1);
        slots.iter().filter_map(|slot| inner.left.get_mut(*slot)?.part()).collect()
    }

    /// Removes the first `count` messages from a moved session's forwarding queue, after its new
    /// node has received them. Returns the senders that wait for an acknowledgement of those
    /// messages.
    pub(crate) fn given(&self, client_id: &str, count: usize) -> Vec<T> {
        let mut inner = self.inner.lock();
        let Some(&slot) = inner.names.get(client_id) else { return Vec::new() };
        let Some(left) = inner.left.get_mut(slot) else { return Vec::new() };
        // Remove no more messages than are in flight, because `count` may refer to a batch from an
        // earlier move of the same session.
        let count = count.min(left.in_flight).min(left.waiting.len());
        let given: Vec<_> = left.waiting.drain(..count).collect();
        left.in_flight = 0;
        let done = left.pending_sources.is_empty() && left.waiting.is_empty();
        inner.waiting -= count;
        if done {
            inner.end(client_id);
        } else {
            inner.journal.given(client_id, &given);
        }
        self.note(&inner);
        given.into_iter().filter_map(|waiting| waiting.token).collect()
    }

    /// Stops forwarding to a moved session that has ended. Returns the senders that still wait for
    /// the outcome of its queued messages.
    pub(crate) fn forget(&self, client_id: &str) -> Vec<T> {
        let mut inner = self.inner.lock();
        let left = inner.end(client_id);
        self.note(&inner);
        left.map_or_else(Vec::new, MovedSession::tokens)
    }

    fn note(&self, inner: &Inner<T>) {
        self.any.store(!inner.left.is_empty(), Ordering::Relaxed);
    }
}

fn subscriber(slot: usize) -> Subscriber {
    Subscriber { slot: u32::try_from(slot).unwrap_or(u32::MAX), is_transient: false }
}

impl<T> Inner<T> {
    fn add(
        &mut self,
        client_id: &Arc<str>,
        subscriptions: Subscriptions,
        pending_sources: HashSet<NodeId>,
        waiting: VecDeque<LateMessage<T>>,
    ) -> usize {
        self.waiting += waiting.len();
        let number = self.next;
        self.next += 1;
        let entry = self.left.vacant_entry();
        let slot = entry.key();
        let who = subscriber(slot);
        let mut filters = Vec::new();
        for (filter, options) in subscriptions {
            // Skip shared subscriptions, because the group's other members receive those messages.
            if matches!(filter, Subscription::Plain(_)) {
                self.table.add(who, &filter, options, false, 0);
                filters.push(filter);
            }
        }
        let client_id = client_id.clone();
        self.names.insert(client_id.clone(), slot);
        let (leaving, in_flight) = (false, 0);
        entry.insert(MovedSession {
            client_id,
            filters,
            pending_sources,
            leaving,
            waiting,
            in_flight,
            number,
        });
        slot
    }

    fn evict_if_full(&mut self) -> Option<MovedSession<T>> {
        if self.left.len() < SESSIONS_MAX {
            return None;
        }
        let (_, oldest) = self.left.iter().min_by_key(|(_, left)| left.number)?;
        let client_id = oldest.client_id.clone();
        tracing::warn!(%client_id, "too many sessions have moved away; dropping the late messages of the oldest");
        self.end(&client_id)
    }

    /// Drops the oldest message from the longest forwarding queue of any moved session. Messages
    /// that are being forwarded right now are neither counted nor dropped.
    fn drop_oldest(&mut self) -> Option<LateMessage<T>> {
        let rest = |left: &MovedSession<T>| left.waiting.len().saturating_sub(left.in_flight);
        let (_, most) = self.left.iter_mut().max_by_key(|(_, left)| rest(left))?;
        let dropped = most.waiting.remove(most.in_flight)?;
        self.waiting -= 1;
        self.journal.given(&most.client_id, std::slice::from_ref(&dropped));
        Some(dropped)
    }

    /// Stops tracking a session and deletes its journal entries.
    fn end(&mut self, client_id: &str) -> Option<MovedSession<T>> {
        let left = self.remove(client_id)?;
        self.journal.forget(client_id);
        Some(left)
    }

    fn remove(&mut self, client_id: &str) -> Option<MovedSession<T>> {
        let slot = self.names.remove(client_id)?;
        let left = self.left.try_remove(slot)?;
        for filter in &left.filters {
            self.table.remove(subscriber(slot), filter);
        }
        self.waiting -= left.waiting.len();
        Some(left)
    }
}

impl<T> MovedSession<T> {
    fn tokens(self) -> Vec<T> {
        self.waiting.into_iter().filter_map(|waiting| waiting.token).collect()
    }

    /// Merges `arrived`, the messages that the session had queued when it left this node, into the
    /// messages that wait to be forwarded to it, and removes duplicates. Messages that are being
    /// forwarded stay at the front.
    fn with(mut self, arrived: VecDeque<LateMessage<T>>) -> VecDeque<LateMessage<T>> {
        let tokens = self.waiting.iter().filter(|waiting| waiting.token.is_some());
        let twice: HashSet<MessageId> = tokens.map(|waiting| waiting.message.id).collect();
        let rest = self.waiting.split_off(self.in_flight.min(self.waiting.len()));
        let (acknowledged, last): (VecDeque<_>, VecDeque<_>) =
            rest.into_iter().partition(|waiting| waiting.token.is_none());
        let arrived = arrived.into_iter().filter(|waiting| !twice.contains(&waiting.message.id));
        self.waiting.extend(acknowledged.into_iter().chain(arrived).chain(last));
        self.waiting
    }

    fn part(&mut self) -> Option<Part> {
        let waiting = self.waiting.iter().map(|waiting| (&waiting.message, &waiting.options));
        let export = portion(&self.client_id, waiting);
        let (client_id, count) = (self.client_id.clone(), export.messages.len());
        self.in_flight = count;
        (count > 0).then_some(Part { client_id, count, export })
    }
}

/// Builds one batch for a moved session's new node from the front of `waiting`, up to
/// `BATCH_MESSAGES` and `BATCH_BYTES`. The messages are flagged as possible duplicates, because the
/// session may already have some.
pub(crate) fn portion<'a>(
    client_id: &Arc<str>,
    waiting: impl Iterator<Item = (&'a Arc<Message>, &'a MatchedOptions)>,
) -> SessionExport {
    let mut bytes = 0;
    let (mut ops, mut messages) = (Vec::new(), Vec::new());
    for (message, options) in waiting.take(BATCH_MESSAGES) {
        bytes += message.weight();
        if bytes > BATCH_BYTES && !ops.is_empty() {
            break;
        }
        ops.push(JournalOp::Enqueued(entry(message, options, ops.len() as u64)));
        messages.push(Arc::new(Message { repeated: true, ..(**message).clone() }));
    }
    SessionExport { client_id: client_id.clone(), ops, messages }
}

/// Whether the effective QoS is 1 or 2. Only such deliveries are forwarded to a moved session.
pub(crate) fn is_acknowledged(message: &Message, options: &MatchedOptions) -> bool {
    message.qos.min(options.qos) != QoS::AtMostOnce
}

#[cfg(test)]
mod tests;
