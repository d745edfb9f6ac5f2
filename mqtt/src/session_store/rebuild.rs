//! Builds sessions from recovered journal records: first all of them, then only those that changed.

use std::collections::HashMap;
use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_segment::{SegmentError, SegmentReader};
use spanmq_session::{JournalOp, Limits, Message, MessageId, OpList, Session, in_flight_messages};

use super::handover::{Messages, Volatile};
use super::index::Index;
use super::known::Recovered;
use super::leftovers::{LeftoverQueue, is_owner};
use super::record::{self, Read};
use super::recovery::{Changed, FoundSession, Recovery};
use super::reduce::{reduce, took};
use crate::clock::expiry_clock_ms;
use crate::ports::Directory;

/// A recovered change that a worker must apply to one session.
#[derive(Debug)]
pub(crate) enum Update {
    Whole(Box<Recovered>),
    /// Only the session's message queue has changed; apply these journal operations with
    /// [`Session::replay_queue`].
    Queue(Vec<JournalOp>),
    /// The state that the previous primary has handed over.
    Volatile(Box<Volatile>, Arc<Messages>),
    /// The group messages of an ended session. Only the final pass has these.
    Leftovers(LeftoverQueue),
    Ended,
}

/// Session updates, each with its client ID.
pub(crate) type Updates = Vec<(Arc<str>, Update)>;

/// One pass of recovery, which rebuilds the sessions whose journal records have changed since the
/// previous pass.
pub(super) struct Rebuild<'a> {
    log: &'a SegmentReader,
    limits: &'a Arc<Limits>,
    directory: &'a dyn Directory,
    /// This is the final pass: no more records will be appended to the journal being read.
    is_last: bool,
    loaded: HashMap<MessageId, Option<Arc<Message>>>,
    /// The first read error. A pass that is not the last leaves the session to the next one.
    failure: Option<SegmentError>,
}

impl<'a> Rebuild<'a> {
    pub(super) fn new(
        log: &'a SegmentReader,
        limits: &'a Arc<Limits>,
        directory: &'a dyn Directory,
    ) -> Self {
        Self { log, limits, directory, is_last: false, loaded: HashMap::new(), failure: None }
    }

    /// Runs the final recovery pass, which rebuilds or discards every remaining session instead of
    /// leaving it for a later pass.
    ///
    /// # Errors
    /// A read has failed, so the sessions would lack messages that the files have.
    pub(super) fn finish(mut self, recovery: &mut Recovery) -> Result<Updates, SegmentError> {
        self.is_last = true;
        recovery.index.settle_remembered();
        let updates = self.run(recovery);
        self.failure.map_or(Ok(updates), Err)
    }

    pub(super) fn run(&mut self, recovery: &mut Recovery) -> Updates {
        let Recovery { index, sessions, changed, .. } = recovery;
        let due = changed.take().unwrap_or_else(|| {
            let all = sessions.keys().cloned().chain(self.directory.sessions_here());
            all.map(|client_id| (client_id, Changed::Whole)).collect()
        });
        let (later, mut updates) =
            (changed.insert(Default::default()), Vec::with_capacity(due.len()));
        for (client_id, change) in due {
            let update = match change {
                _ if is_owner(&client_id) && !sessions.contains_key(&client_id) => continue,
                _ if is_owner(&client_id) => self
                    .is_last
                    .then(|| self.leftovers(index, &client_id, sessions.remove(&client_id))),
                Changed::Queue(mut ops) if self.can_spill() => {
                    ops.extend(took(index.taken_by(&client_id)));
                    Some(Update::Queue(ops))
                }
                _ if self.is_last => self.session(index, &client_id, sessions.remove(&client_id)),
                _ => self.session(index, &client_id, sessions.get(&client_id).cloned()),
            };
            match update {
                Some(update) => updates.push((client_id, update)),
                None => drop(later.insert(client_id, Changed::Whole)),
            }
        }
        updates
    }

    fn can_spill(&self) -> bool {
        self.limits.spill_messages_max > 0
    }

    fn leftovers(&mut self, index: &mut Index, name: &str, found: Option<FoundSession>) -> Update {
        let ops = reduce(found.unwrap_or_default().ops, Default::default());
        let Some(mut queue) = LeftoverQueue::of(ops) else {
            index.forget(name);
            return Update::Ended;
        };
        if !self.can_spill() {
            let loaded = queue.entries.iter().map(|it| load_body(self.log, index, it.message));
            match loaded.collect() {
                Ok(loaded) => queue.loaded = loaded,
                Err(error) => self.failure = Some(error),
            }
        }
        Update::Leftovers(queue)
    }

    /// Rebuilds one session from its journal records. Returns `None` if they are inconsistent so
    /// far; the next pass, which has read more records, then tries again.
    fn session(
        &mut self,
        index: &mut Index,
        client_id: &Arc<str>,
        found: Option<FoundSession>,
    ) -> Option<Update> {
        let known = self.directory.session_here(client_id);
        if found.is_none() && known.is_none() {
            return Some(Update::Ended);
        }
        let FoundSession { ops, next, .. } = found.unwrap_or_default();
        let mut ops = reduce(ops, index.taken_by(client_id));
        let newer = known.filter(|known| known.is_newer(&ops));
        let is_written = newer.is_none();
        if let Some(known) = newer {
            ops = known.ops(ops);
        }
        let is_settled = self.load(index, &mut ops) && is_written;
        let find = |id| self.loaded.get(&id).cloned().flatten();
        match Session::replay(client_id.clone(), self.limits.clone(), ops.into_ops(), find) {
            // Keep an expired session too: its worker ends it, and tells the directory.
            Ok(mut session) if session.is_persistent() && (is_settled || self.is_last) => {
                // Number new inbox entries after all earlier ones, because the journal still has
                // operations that refer to the numbers of finished entries.
                session.number_from(next);
                return Some(Update::Whole(Box::new(Recovered { session, is_written })));
            }
            _ if !self.is_last => return None,
            Ok(_) => {}
            Err(error) => tracing::error!(%error, %client_id, "a session could not be rebuilt"),
        }
        index.forget(client_id);
        Some(Update::Ended)
    }

    /// Loads the messages that the session needs in memory. Returns false if any is unreadable.
    fn load(&mut self, index: &Index, ops: &mut OpList) -> bool {
        let can_spill = self.can_spill();
        let mut load = |id| {
            load_body(self.log, index, id).unwrap_or_else(|error| {
                self.failure.get_or_insert(error);
                None
            })
        };
        if can_spill {
            // Share a message between the sessions that have it in flight, as the earlier run did.
            let is_lost = |id: &_| self.loaded.entry(*id).or_insert_with(|| load(*id)).is_none();
            return in_flight_messages(ops.iter()).into_iter().filter(is_lost).count() == 0;
        }
        // If queued messages may not stay on disk, load them all, sharing each between sessions.
        // Drop the unreadable ones, so that the rest can still be delivered.
        let mut lost = Vec::new();
        for op in ops.iter() {
            if let JournalOp::Enqueued(entry) = &*op
                && self.loaded.entry(entry.message).or_insert_with(|| load(entry.message)).is_none()
            {
                lost.push(JournalOp::Dropped { seq: entry.seq });
            }
        }
        let is_complete = lost.is_empty();
        ops.extend(lost);
        is_complete
    }
}

/// Loads one message from the journal, as [`read_body`] does.
pub(super) fn load_body(
    log: &SegmentReader,
    index: &Index,
    id: MessageId,
) -> Result<Option<Arc<Message>>, SegmentError> {
    index.bodies.sequence_of(id).map_or(Ok(None), |sequence| read_body(log, sequence))
}

/// Reads the message in one record of the journal. `None` if the record is gone or damaged.
///
/// # Errors
/// The read has failed, and may work later.
pub(super) fn read_body(
    log: &SegmentReader,
    sequence: u64,
) -> Result<Option<Arc<Message>>, SegmentError> {
    let bytes = match log.read(sequence) {
        Err(error) if error.is_damage() => {
            tracing::error!(%error, "a stored message cannot be read");
            None
        }
        read => read?,
    };
    Ok(match bytes.as_ref().map(|bytes| record::decode(bytes, Instant::now(), expiry_clock_ms())) {
        Some(Ok(Read::Body(message))) => Some(Arc::from(message)),
        _ => None,
    })
}
