//! The messages and session changes that a worker collects for the journal during one tick.

use std::ops::RangeInclusive;
use std::sync::Arc;

use spanmq_segment::DiskSpace;
use spanmq_session::{JournalOp, Message, MessageId, OpList};

use super::links::LinkBatch;
use super::owed::Owed;

/// The most entries of a kind for which [`Records::take`] leaves room.
const RESERVED_MAX: usize = 2_048;

/// The records that one worker wants to persist from one tick.
#[derive(Debug)]
pub(crate) struct StoreBatch {
    pub(crate) worker: u16,
    pub(crate) batch: u64,
    pub(crate) records: Records,
}

/// Message bodies and ordered session changes to persist. Consecutive changes of one session are
/// merged into one entry, and become one record.
#[derive(Debug, Default)]
pub(crate) struct Records {
    /// Message bodies, written before the changes, and only once for all sessions.
    pub(super) bodies: Vec<Arc<Message>>,
    /// The messages of sessions that are written whole. The journal usually has them already.
    pub(super) queued_bodies: Vec<Arc<Message>>,
    pub(super) changes: Vec<Change>,
    /// The ops of all [`Change::Ops`] entries, concatenated in order.
    pub(super) ops: Vec<JournalOp>,
    owed: Owed,
}

#[derive(Debug)]
pub(super) enum Change {
    /// The next `count` ops in `Records::ops` belong to this session.
    Ops { client_id: Arc<str>, count: usize },
    /// Replaces all journal ops of a session.
    Replace { client_id: Arc<str>, ops: OpList },
    /// The session has ended.
    Forget { client_id: Arc<str> },
    /// A batch of messages was appended to a link buffer.
    LinkBatch(Box<LinkBatch>),
    /// The journaled batches of link messages whose end positions are in `ends` are no longer
    /// needed for recovery.
    LinkDone { run: u64, ends: RangeInclusive<u64> },
}

/// A session whose changes are missing from the journal because a write failed.
#[derive(Debug)]
pub(crate) struct Unwritten {
    pub(crate) client_id: Arc<str>,
    /// The messages that the failed write added to the session's queue.
    pub(crate) messages: Vec<MessageId>,
}

impl Records {
    pub(super) fn ends_a_session(&self) -> bool {
        self.changes.iter().any(|it| matches!(it, Change::Forget { .. }))
    }

    /// Lists the sessions and messages that are affected if writing these records fails.
    pub(super) fn unwritten(&self) -> Vec<Unwritten> {
        let mut ops = self.ops.as_slice();
        let changes = self.changes.iter().filter_map(|change| match change {
            Change::Ops { client_id, count } => {
                let (these, others) = ops.split_at_checked(*count).unwrap_or((ops, &[]));
                ops = others;
                let messages = these.iter().filter_map(|op| match op {
                    JournalOp::Enqueued(entry) => Some(entry.message),
                    _ => None,
                });
                Some(Unwritten { client_id: client_id.clone(), messages: messages.collect() })
            }
            Change::Replace { client_id, .. } => {
                Some(Unwritten { client_id: client_id.clone(), messages: Vec::new() })
            }
            Change::Forget { .. } | Change::LinkBatch(_) | Change::LinkDone { .. } => None,
        });
        changes.collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.bodies.is_empty()
    }

    /// Takes the records, and leaves room for as many, because ticks are usually alike.
    pub(crate) fn take(&mut self) -> Self {
        let next = Self {
            bodies: Vec::with_capacity(self.bodies.len().min(RESERVED_MAX)),
            queued_bodies: Vec::new(),
            changes: Vec::with_capacity(self.changes.len().min(RESERVED_MAX)),
            ops: Vec::with_capacity(self.ops.len().min(RESERVED_MAX)),
            owed: Owed::default(),
        };
        std::mem::replace(self, next)
    }

    /// Counts the payloads against the free disk space for as long as these records exist.
    pub(crate) fn claim(&mut self, space: &DiskSpace) {
        self.owed.set(space, self.bodies.iter().map(|it| it.payload.len() as u64).sum());
    }

    /// About how many records these become.
    pub(super) fn count(&self) -> usize {
        self.bodies.len() + self.queued_bodies.len() + self.changes.len()
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.bodies.iter().chain(&self.queued_bodies).map(|it| it.payload.len()).sum()
    }

    /// Number of session ops collected.
    pub(crate) fn len(&self) -> usize {
        self.ops.len()
    }

    /// Adds a message body. All deliveries of a message are consecutive, so comparing with the last
    /// body avoids duplicates.
    pub(crate) fn body(&mut self, message: &Arc<Message>) {
        if !self.bodies.last().is_some_and(|last| Arc::ptr_eq(last, message)) {
            self.bodies.push(message.clone());
        }
    }

    /// Adds a message body for a following [`Self::replace`]. It is written only if the journal
    /// lacks it, so that a client's return does not double its queue on disk.
    pub(crate) fn queued_body(&mut self, message: &Arc<Message>) {
        self.queued_bodies.push(message.clone());
    }

    /// Takes changes of a session from `ops`.
    pub(crate) fn ops(&mut self, client_id: &Arc<str>, ops: &mut Vec<JournalOp>) {
        let added = ops.len();
        self.ops.append(ops);
        match self.changes.last_mut() {
            Some(Change::Ops { client_id: of, count }) if Arc::ptr_eq(of, client_id) => {
                *count += added;
            }
            _ if added == 0 => {}
            _ => self.changes.push(Change::Ops { client_id: client_id.clone(), count: added }),
        }
    }

    /// Replaces the whole stored state of a session.
    pub(crate) fn replace(
        &mut self,
        client_id: Arc<str>,
        ops: impl IntoIterator<Item = JournalOp>,
    ) {
        self.changes.push(Change::Replace { client_id, ops: ops.into_iter().collect() });
    }

    pub(crate) fn link_batch(&mut self, batch: LinkBatch) {
        self.changes.push(Change::LinkBatch(Box::new(batch)));
    }

    pub(crate) fn link_done(&mut self, run: u64, ends: RangeInclusive<u64>) {
        self.changes.push(Change::LinkDone { run, ends });
    }

    /// Records the end of a session.
    pub(crate) fn forget(&mut self, client_id: Arc<str>) {
        self.changes.push(Change::Forget { client_id });
    }
}

/// The session store's report to a worker that all its batches of journal changes up to number
/// `batch` have been processed.
pub(crate) struct Stored {
    pub(crate) batch: u64,
    /// If the write failed, the sessions whose changes are missing from the journal.
    pub(crate) unwritten: Option<Vec<Unwritten>>,
}
