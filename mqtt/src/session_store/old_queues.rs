//! Reads the queues of sessions that have continued without this journal, so that their messages can
//! still be delivered.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_segment::SegmentReader;
use spanmq_session::codec::encode_export;
use spanmq_session::{InboxEntry, JournalOp, Message, SessionExpiry, SessionExport};

use super::error::StoreError;
use super::leftovers::is_owner;
use super::rebuild::load_body;
use super::recovery::{Recovery, SharedIndex};
use super::reduce::reduce;
use crate::clock::expiry_clock_ms;
use crate::ports::Forward;

/// Maximum messages and bytes in one batch, chosen to fit into a frame.
const BATCH_MESSAGES: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;

/// The queues in a journal. Its methods block.
pub struct OldQueues {
    log: SegmentReader,
    found: Recovery,
}

impl OldQueues {
    /// Reads the journal's index.
    ///
    /// # Errors
    /// [`StoreError`]: a record cannot be read.
    pub fn read(log: SegmentReader) -> Result<Self, StoreError> {
        let mut found = Recovery::default();
        found.read(&log, &SharedIndex::default(), usize::MAX)?;
        found.index.settle_remembered();
        Ok(Self { log, found })
    }

    /// The names under which sessions are stored.
    #[must_use]
    pub fn names(&self) -> Vec<Arc<str>> {
        self.found.sessions.keys().filter(|it| !is_owner(it)).cloned().collect()
    }

    /// The names under which the group messages of ended sessions are stored.
    #[must_use]
    pub fn leftover_names(&self) -> Vec<Arc<str>> {
        self.found.sessions.keys().filter(|it| is_owner(it)).cloned().collect()
    }

    /// The QoS 1 and 2 entries in the queue of the session that is stored under `name`, oldest first.
    #[must_use]
    pub fn entries(&self, name: &str) -> Vec<InboxEntry> {
        let ops = self.found.sessions.get(name).map(|it| it.ops.clone()).unwrap_or_default();
        let entries = reduce(ops, Default::default()).into_ops().filter_map(|op| match op {
            JournalOp::Enqueued(entry) if entry.qos.is_acknowledged() => Some(entry),
            _ => None,
        });
        // An entry has no body once its client has answered with PUBREC.
        entries
            .filter(|entry| self.found.index.bodies.sequence_of(entry.message).is_some())
            .collect()
    }

    /// Whether the session that is stored under `name` can have expired by now.
    #[must_use]
    pub fn can_have_expired(&self, name: &str) -> bool {
        let ops = self.found.sessions.get(name).map(|it| it.ops.clone()).unwrap_or_default();
        reduce(ops, Default::default()).into_ops().any(|op| {
            matches!(op, JournalOp::Meta(meta) if meta.expiry != SessionExpiry::Never
                && meta.time_left(expiry_clock_ms()).is_none_or(|left| left.is_zero()))
        })
    }

    /// Encodes the first of `entries` for `BrokerHandle::take_old_queue`, as possible duplicates.
    /// Returns how many the batch has, or `None` if a message cannot be read.
    #[must_use]
    pub fn batch(&self, client_id: &Arc<str>, entries: &[InboxEntry]) -> Option<(usize, Vec<u8>)> {
        let messages = self.messages(entries)?;
        let ops = entries.iter().take(messages.len()).cloned().map(JournalOp::Enqueued).collect();
        let export = SessionExport { client_id: client_id.clone(), ops, messages };
        Some((export.ops.len(), encode_export(&export, Instant::now()).ok()?))
    }

    /// The first of the `entries` of leftovers, for `BrokerHandle::choose_again`. `None` if a message
    /// cannot be read.
    #[must_use]
    pub fn leftover_batch(&self, entries: &[InboxEntry]) -> Option<Vec<Forward>> {
        let forward = |(message, entry): (Arc<Message>, &InboxEntry)| {
            let group = entry.shared.iter().map(|it| (it.group.clone(), it.filter.as_str().into()));
            let lane = spanmq_queue::lane_of(&message.from);
            Forward::to_groups(message, group.collect(), lane, true)
        };
        Some(self.messages(entries)?.into_iter().zip(entries).map(forward).collect())
    }

    /// The messages of as many `entries` as fit into a batch.
    fn messages(&self, entries: &[InboxEntry]) -> Option<Vec<Arc<Message>>> {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for entry in entries.iter().take(BATCH_MESSAGES) {
            bytes += entry.size as usize;
            if bytes > BATCH_BYTES && !messages.is_empty() {
                break;
            }
            let message = load_body(&self.log, &self.found.index, entry.message).ok()??;
            messages.push(Arc::new(Message { repeated: true, ..Arc::unwrap_or_clone(message) }));
        }
        Some(messages)
    }
}
