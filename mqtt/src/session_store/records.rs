//! What one tick wants kept.

use std::ops::RangeInclusive;
use std::sync::Arc;

use spanmq_session::{JournalOp, Message, MessageId};

use super::links::LinkBatch;

/// Messages, and changes of sessions in their order. Changes of one session in a row are one entry,
/// and become one record.
#[derive(Debug, Default)]
pub(crate) struct Records {
    /// Written before the changes; each once for all sessions.
    pub(super) bodies: Vec<Arc<Message>>,
    pub(super) changes: Vec<Change>,
    /// Of all [`Change::Ops`], one after the other.
    pub(super) ops: Vec<JournalOp>,
}

#[derive(Debug)]
pub(super) enum Change {
    /// The next so many ops.
    Ops { client_id: Arc<str>, count: usize },
    /// The whole journal of a session anew.
    Replace { client_id: Arc<str>, ops: Vec<JournalOp> },
    /// A session is gone.
    Forget { client_id: Arc<str> },
    /// A link buffer has taken messages.
    LinkBatch(Box<LinkBatch>),
    /// Its batches with these ends are not needed any more.
    LinkDone { run: u64, ends: RangeInclusive<u64> },
}

/// What the journal lacks of a session, as it could not be written.
#[derive(Debug)]
pub(crate) struct Unwritten {
    pub(crate) client_id: Arc<str>,
    /// New in its queue.
    pub(crate) messages: Vec<MessageId>,
}

impl Records {
    /// What is lacking when none of this is written.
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

    /// How many ops there are.
    pub(crate) fn len(&self) -> usize {
        self.ops.len()
    }

    /// Keeps a message. What one message brings comes in a row, so it is here once.
    pub(crate) fn body(&mut self, message: &Arc<Message>) {
        if !self.bodies.last().is_some_and(|last| Arc::ptr_eq(last, message)) {
            self.bodies.push(message.clone());
        }
    }

    /// Keeps changes of a session.
    pub(crate) fn ops(&mut self, client_id: &Arc<str>, ops: impl IntoIterator<Item = JournalOp>) {
        let before = self.ops.len();
        self.ops.extend(ops);
        let added = self.ops.len() - before;
        match self.changes.last_mut() {
            Some(Change::Ops { client_id: of, count }) if Arc::ptr_eq(of, client_id) => {
                *count += added;
            }
            _ if added == 0 => {}
            _ => self.changes.push(Change::Ops { client_id: client_id.clone(), count: added }),
        }
    }

    /// Replaces all that is kept of a session.
    pub(crate) fn replace(&mut self, client_id: Arc<str>, ops: Vec<JournalOp>) {
        self.changes.push(Change::Replace { client_id, ops });
    }

    pub(crate) fn link_batch(&mut self, batch: LinkBatch) {
        self.changes.push(Change::LinkBatch(Box::new(batch)));
    }

    pub(crate) fn link_done(&mut self, run: u64, ends: RangeInclusive<u64>) {
        self.changes.push(Change::LinkDone { run, ends });
    }

    /// Ends a session.
    pub(crate) fn forget(&mut self, client_id: Arc<str>) {
        self.changes.push(Change::Forget { client_id });
    }
}

/// The store's answer to all batches of a worker up to `batch`.
pub(crate) struct Stored {
    pub(crate) batch: u64,
    /// What the journal lacks, if the write failed.
    pub(crate) unwritten: Option<Vec<Unwritten>>,
}
