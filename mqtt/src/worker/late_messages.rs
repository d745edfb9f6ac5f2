//! What still comes here for sessions that other nodes have taken over (docs/guarantees.md).
//!
//! A session moves behind fences: what its former node gets after them, the new one gets too. A
//! node that cannot reach the former one lets no fence pass; it holds what it has acknowledged for
//! the session in its queue or spool for the former node, and delivers it there when it can. So the
//! former node keeps the session's filters, gives on what those nodes bring, and answers for it
//! only when the new node has it. It ends when each of them has let a fence pass.
//!
//! To be deleted with `handover`.
//!
//! Pure but for the lock, and for the journal, which keeps what nobody else has (`journal`). `T` is
//! who waits for the answer.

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

/// Sessions of which the filters are kept; for one more, the oldest is given up.
const SESSIONS_MAX: usize = 10_000;
/// Messages that wait to be given on, of all sessions. For one more, the session with the most loses its
/// oldest; or it is refused for now, and keeps back all that its node sends here.
const WAITING_MAX: usize = 100_000;
/// Messages given on at once, and their bytes: together below what a frame holds.
const BATCH_MESSAGES: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;
/// Sessions of which parts are given on at a time.
const PARTS: usize = 32;

/// A message that waits to be given on.
struct LateMessage<T> {
    message: Arc<Message>,
    options: MatchedOptions,
    /// Who waits for the answer. What nobody waits for was acknowledged, and is in the journal.
    token: Option<T>,
    /// Its number there.
    kept: u64,
}

struct MovedSession<T> {
    client_id: Arc<str>,
    filters: Vec<Subscription>,
    /// Nodes that may hold something for it.
    pending_sources: HashSet<NodeId>,
    /// It is here still, but not for long.
    leaving: bool,
    waiting: VecDeque<LateMessage<T>>,
    /// So many of them are being given on.
    under_way: usize,
    /// Grows from one to the next.
    number: u64,
}

struct Inner<T> {
    table: Table,
    left: slab::Slab<MovedSession<T>>,
    names: HashMap<Arc<str>, usize>,
    waiting: usize,
    next: u64,
    /// Where the next parts begin, so that one session whose node is unreachable does not keep others back.
    cursor: usize,
    journal: Journal,
}

/// A part of what waits for one session.
pub(crate) struct Part {
    pub(crate) client_id: Arc<str>,
    pub(crate) count: usize,
    pub(crate) export: SessionExport,
}

/// See the module.
pub(crate) struct LateMessages<T> {
    /// Whether there is anything: looked at for each batch of a peer.
    any: AtomicBool,
    overflow: Overflow,
    inner: Mutex<Inner<T>>,
}

impl<T> LateMessages<T> {
    /// Without a store, what waits ends with this run of the node.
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

    /// A session has left: `pending_sources` may still hold something for it, and `came` came after its copy
    /// was taken. Yields who waited for what can no longer be given on.
    pub(crate) fn keep(
        &self,
        client_id: &Arc<str>,
        subscriptions: Subscriptions,
        pending_sources: impl IntoIterator<Item = NodeId>,
        came: impl IntoIterator<Item = (Arc<Message>, MatchedOptions)>,
    ) -> Vec<T> {
        let came = came.into_iter();
        let came =
            came.map(|(message, options)| LateMessage { message, options, token: None, kept: 0 });
        let (mut pending_sources, mut came) =
            (pending_sources.into_iter().collect::<HashSet<_>>(), came.collect());
        let mut inner = self.inner.lock();
        // It may have come back and left again, or is leaving.
        let mut under_way = 0;
        if let Some(before) = inner.remove(client_id) {
            under_way = before.under_way;
            pending_sources.extend(&before.pending_sources);
            came = before.with(came);
        }
        if pending_sources.is_empty() && came.is_empty() {
            inner.journal.forget(client_id);
            self.note(&inner);
            return Vec::new();
        }
        (0..).zip(&mut came).for_each(|(number, waiting)| waiting.kept = number);
        let given_up = inner.make_room();
        inner.journal.keep(client_id, &subscriptions, &pending_sources, &came);
        let slot = inner.add(client_id, subscriptions, pending_sources, came);
        inner.left[slot].under_way = under_way;
        self.note(&inner);
        given_up.map_or_else(Vec::new, MovedSession::tokens)
    }

    /// A message that a node brought; `token` makes who waits, for each session that it is for.
    /// Yields how many sessions want it, and who waited for what has no room.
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

    /// Whether the session is about to go: what comes for it goes both ways until it has gone.
    pub(crate) fn leaving(&self, client_id: &str, leaving: bool) {
        let mut inner = self.inner.lock();
        let Some(&slot) = inner.names.get(client_id) else { return };
        if let Some(left) = inner.left.get_mut(slot) {
            left.leaving = leaving;
        }
    }

    /// The nodes that may hold something, and up to which session that is asked.
    pub(crate) fn pending_sources(&self) -> (HashSet<NodeId>, u64) {
        let inner = self.inner.lock();
        let nodes = inner.left.iter().flat_map(|(_, left)| left.pending_sources.iter().copied());
        (nodes.collect(), inner.next)
    }

    /// A node has let a fence pass that was asked for after [`Self::pending_sources`] had said `upto`.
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

    /// What waits, one part for each of the next sessions. The messages are marked: some may be
    /// known there.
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

    /// The first `count` messages of a session are with its node; yields who waits for that.
    pub(crate) fn given(&self, client_id: &str, count: usize) -> Vec<T> {
        let mut inner = self.inner.lock();
        let Some(&slot) = inner.names.get(client_id) else { return Vec::new() };
        let Some(left) = inner.left.get_mut(slot) else { return Vec::new() };
        // The answer may be to what an entry before this one had.
        let count = count.min(left.under_way).min(left.waiting.len());
        let given: Vec<_> = left.waiting.drain(..count).collect();
        left.under_way = 0;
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

    /// The session has ended; yields who waited.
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
            // Of a shared group, another member takes what this one does not.
            if matches!(filter, Subscription::Plain(_)) {
                self.table.add(who, &filter, options, false, 0);
                filters.push(filter);
            }
        }
        let client_id = client_id.clone();
        self.names.insert(client_id.clone(), slot);
        let (leaving, under_way) = (false, 0);
        entry.insert(MovedSession {
            client_id,
            filters,
            pending_sources,
            leaving,
            waiting,
            under_way,
            number,
        });
        slot
    }

    fn make_room(&mut self) -> Option<MovedSession<T>> {
        if self.left.len() < SESSIONS_MAX {
            return None;
        }
        let (_, oldest) = self.left.iter().min_by_key(|(_, left)| left.number)?;
        let client_id = oldest.client_id.clone();
        tracing::warn!(%client_id, "too many sessions have left; what comes for the oldest is lost");
        self.end(&client_id)
    }

    /// Of the session that has the most, but not what is being given on.
    fn drop_oldest(&mut self) -> Option<LateMessage<T>> {
        let rest = |left: &MovedSession<T>| left.waiting.len().saturating_sub(left.under_way);
        let (_, most) = self.left.iter_mut().max_by_key(|(_, left)| rest(left))?;
        let dropped = most.waiting.remove(most.under_way)?;
        self.waiting -= 1;
        self.journal.given(&most.client_id, std::slice::from_ref(&dropped));
        Some(dropped)
    }

    /// Nothing more follows the session.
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

    /// With what the session had when it went; some of that may have gone both ways. What is under way
    /// stays in front.
    fn with(mut self, came: VecDeque<LateMessage<T>>) -> VecDeque<LateMessage<T>> {
        let tokens = self.waiting.iter().filter(|waiting| waiting.token.is_some());
        let twice: HashSet<MessageId> = tokens.map(|waiting| waiting.message.id).collect();
        let rest = self.waiting.split_off(self.under_way.min(self.waiting.len()));
        let (acknowledged, last): (VecDeque<_>, VecDeque<_>) =
            rest.into_iter().partition(|waiting| waiting.token.is_none());
        let came = came.into_iter().filter(|waiting| !twice.contains(&waiting.message.id));
        self.waiting.extend(acknowledged.into_iter().chain(came).chain(last));
        self.waiting
    }

    fn part(&mut self) -> Option<Part> {
        let waiting = self.waiting.iter().map(|waiting| (&waiting.message, &waiting.options));
        let export = portion(&self.client_id, waiting);
        let (client_id, count) = (self.client_id.clone(), export.messages.len());
        self.under_way = count;
        (count > 0).then_some(Part { client_id, count, export })
    }
}

/// The first of these messages, as many as go at once. They are marked: some may be known where the
/// session is.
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

/// Whether a delivery is acknowledged: only such ones follow a session.
pub(crate) fn is_acknowledged(message: &Message, options: &MatchedOptions) -> bool {
    message.qos.min(options.qos) != QoS::AtMostOnce
}

#[cfg(test)]
mod tests;
