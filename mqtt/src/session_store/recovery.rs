//! Reads a journal: either that of an earlier run, or a mirror's copy that is still growing.

use std::sync::Arc;

use parking_lot::Mutex;
use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_segment::SegmentReader;
use spanmq_session::{JournalOp, OpList};

use super::error::StoreError;
use super::index::Index;
use super::link_index::LinkBatches;
use super::received::Received;
use super::record::{self, Part, Read};
use super::reduce::reduce;
use super::resends::Resends;
use crate::clock::expiry_clock_ms;

/// A session's ops are compacted in memory above this count, and again whenever they have doubled.
const OPS_MAX: usize = 32;

/// The ops of one session, as read from the journal.
#[derive(Default, Clone)]
pub(super) struct FoundSession {
    pub(super) ops: OpList,
    /// The next free inbox sequence number, above those of both queued and acknowledged messages.
    pub(super) next: u64,
    /// Number of ops that were left after the last compaction.
    kept: usize,
}

impl FoundSession {
    fn extend(&mut self, ops: Vec<JournalOp>) {
        let last = ops.iter().filter_map(JournalOp::seq).max();
        self.next = self.next.max(last.map_or(0, |last| last + 1));
        self.ops.extend(ops);
        if self.ops.len() > OPS_MAX.max(2 * self.kept) {
            // Pass no received QoS 2 message IDs to `reduce`: the journal index tracks those.
            if self.ops.iter().any(|op| matches!(*op, JournalOp::Meta(_))) {
                self.ops = reduce(std::mem::take(&mut self.ops), Default::default());
                self.ops.shrink_to_fit();
            }
            self.kept = self.ops.len();
        }
    }
}

/// A session snapshot of several records whose last part has not been read yet.
struct Unfinished {
    client_id: Arc<str>,
    /// The journal record number that the snapshot's next part must have.
    next: u64,
    parts: Vec<(u64, OpList)>,
}

/// How a session's journal state has changed since the session was last rebuilt in memory from it.
pub(super) enum Changed {
    /// Only the session's queue has changed, by these ops.
    Queue(Vec<JournalOp>),
    Whole,
}

/// The part of the journal index that other threads also read.
#[derive(Default)]
pub(super) struct SharedIndex {
    pub(super) received: Mutex<Received>,
    pub(super) resends: Resends,
    pub(super) links: Mutex<LinkBatches>,
}

/// The state recovered from the journal records read so far.
#[derive(Default)]
pub(super) struct Recovery {
    pub(super) index: Index,
    pub(super) sessions: HashMap<Arc<str>, FoundSession>,
    /// The sessions whose journal state changed since the sessions were last rebuilt in memory from
    /// it; `None` until the first rebuild.
    pub(super) changed: Option<HashMap<Arc<str>, Changed>>,
    /// Whether a session store has taken over the journal for writing, so there is nothing left to
    /// read.
    pub(super) is_finished: bool,
    /// The first record of the hand-over with which the journal ends, if it ends with one.
    pub(super) handover_from: Option<u64>,
    /// The records in `first..next` have been read.
    first: u64,
    next: u64,
    unfinished: Option<Unfinished>,
}

impl Recovery {
    /// Reads up to `limit` more records. Returns true when it has caught up with the journal.
    pub(super) fn read(
        &mut self,
        log: &SegmentReader,
        shared: &SharedIndex,
        limit: usize,
    ) -> Result<bool, StoreError> {
        if self.is_finished {
            return Ok(true);
        }
        let (now, now_ms, first, end) =
            (Instant::now(), expiry_clock_ms(), log.first(), log.next());
        self.skip_to(first, shared);
        for item in log.iter_from(self.next).take(limit) {
            let (sequence, bytes) = item?;
            self.skip_to(sequence, shared);
            // Skip empty records: `spanmq repair` leaves them as placeholders for damaged ones.
            if !bytes.is_empty() {
                let read = record::decode(&bytes, now, now_ms)
                    .map_err(|source| StoreError::Record { sequence, source })?;
                self.take(shared, sequence, bytes.len(), read);
            }
            self.next = sequence + 1;
            if self.next >= end {
                break;
            }
        }
        self.index.bodies.purged(first);
        shared.links.lock().purged(first);
        shared.links.lock().sweep();
        self.index.bodies.shrink();
        Ok(self.next >= end)
    }

    /// Discards the recovered state and restarts at record `first` if unread records before it were
    /// purged, because they may have changed any of that state.
    fn skip_to(&mut self, first: u64, shared: &SharedIndex) {
        if first <= self.next {
            return;
        }
        let mut changed = self.changed.take();
        if let Some(changed) = &mut changed {
            changed.extend(self.sessions.drain().map(|(client_id, _)| (client_id, Changed::Whole)));
        }
        *self = Self { first, next: first, changed, ..Self::default() };
        (*shared.received.lock(), *shared.links.lock()) = Default::default();
        shared.resends.clear();
    }

    fn note_ops(&mut self, client_id: &Arc<str>, ops: &[JournalOp]) {
        let Some(changed) = &mut self.changed else { return };
        let is_queue = |op| matches!(op, &JournalOp::Enqueued(_) | &JournalOp::Dropped { .. });
        let is_queue = self.sessions.contains_key(client_id) && ops.iter().all(is_queue);
        match changed.entry(client_id.clone()).or_insert(Changed::Queue(Vec::new())) {
            Changed::Queue(all) if is_queue => all.extend_from_slice(ops),
            other => *other = Changed::Whole,
        }
    }

    fn remove(&mut self, client_id: &Arc<str>) {
        self.sessions.remove(client_id);
        if let Some(changed) = &mut self.changed {
            changed.insert(client_id.clone(), Changed::Whole);
        }
    }

    fn take(&mut self, shared: &SharedIndex, sequence: u64, bytes: usize, read: Read) {
        let handover_from = self.handover_from.take();
        match read {
            Read::Handover => self.handover_from = handover_from.or(Some(sequence)),
            Read::Body(message) => self.index.bodies.found(message.id, sequence, bytes as u32),
            Read::Received(keys) => *shared.received.lock() = Received::read(sequence, keys),
            Read::Ops { client_id, ops } => {
                shared.received.lock().note(sequence, &client_id, &ops);
                shared
                    .resends
                    .note(&client_id, &ops, |id| self.index.bodies.sequence_of(id).is_some());
                self.index.ops(&client_id, &ops, sequence);
                self.note_ops(&client_id, &ops);
                self.sessions.entry(client_id).or_default().extend(ops);
            }
            Read::LinkBatch(batch) => shared.links.lock().keep(&batch, sequence, bytes as u64),
            Read::LinkDone { run, ends } => shared.links.lock().release(run, ends),
            Read::Forget { client_id } => {
                self.index.forget(&client_id);
                self.remove(&client_id);
            }
            Read::Reset { client_id } => self.reset(&client_id, sequence),
            Read::Whole { client_id, part, ops } => self.part(sequence, client_id, part, ops),
        }
    }

    fn reset(&mut self, client_id: &Arc<str>, sequence: u64) {
        // Keep the session's old message bodies until recovery ends: later ops may need them.
        let before = self.index.reset(client_id, sequence);
        self.index.remember(before);
        self.remove(client_id);
    }

    fn part(&mut self, sequence: u64, client_id: Arc<str>, part: Part, ops: Vec<JournalOp>) {
        let begun = self.unfinished.take();
        let begun = begun.filter(|of| of.client_id == client_id && of.next == sequence);
        let mut parts = match (part.is_first, begun) {
            (true, _) => Vec::new(),
            (false, Some(begun)) => begun.parts,
            // Accept a snapshot without its first parts at the very start of the journal: a
            // mirror's copy may begin there, and does not need the earlier parts.
            (false, None) if sequence == self.first => Vec::new(),
            // The first part of this snapshot was lost to damage, so ignore the rest.
            (false, None) => return,
        };
        parts.push((sequence, OpList::from_iter(ops)));
        if !part.is_last {
            self.unfinished = Some(Unfinished { client_id, next: sequence + 1, parts });
            return;
        }
        let before =
            self.index.reset(&client_id, parts.first().map_or(sequence, |(sequence, _)| *sequence));
        self.remove(&client_id);
        let session = self.sessions.entry(client_id.clone()).or_default();
        for (sequence, ops) in parts {
            let ops = Vec::from_iter(ops.into_ops());
            self.index.ops(&client_id, &ops, sequence);
            session.extend(ops);
        }
        self.index.settle(before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use spanmq_session::{SessionExpiry, SessionMeta};

    fn meta(epoch: u64) -> JournalOp {
        let expiry = SessionExpiry::After(60);
        JournalOp::Meta(SessionMeta { epoch, owner: None, expiry, offline_since_ms: None })
    }

    /// Recovers from `records`, and returns the ops of the only session.
    fn read(records: impl IntoIterator<Item = Read>) -> Vec<JournalOp> {
        let (mut recovery, shared) = (Recovery::default(), SharedIndex::default());
        for (sequence, record) in (0..).zip(records) {
            recovery.take(&shared, sequence, 0, record);
        }
        recovery.sessions.remove("a").unwrap_or_default().ops.into_ops().collect()
    }

    fn ops(epoch: u64) -> Read {
        Read::Ops { client_id: "a".into(), ops: vec![meta(epoch)] }
    }

    fn whole(is_first: bool, is_last: bool, epoch: u64) -> Read {
        let part = Part { is_first, is_last };
        Read::Whole { client_id: "a".into(), part, ops: vec![meta(epoch)] }
    }

    #[test]
    fn session_snapshot_applies_only_when_all_parts_are_read() {
        assert_eq!(read([ops(1), whole(true, false, 2)]), [meta(1)]);
        assert_eq!(
            read([ops(1), whole(true, false, 2), whole(false, true, 3)]),
            [meta(2), meta(3)]
        );
        assert_eq!(read([ops(1), whole(true, true, 2), ops(3)]), [meta(2), meta(3)]);
    }

    #[test]
    fn snapshot_interrupted_by_a_crash_is_discarded() {
        assert_eq!(read([ops(1), whole(true, false, 2), ops(3)]), [meta(1), meta(3)]);
        let again = [ops(1), whole(true, false, 2), ops(3), whole(false, true, 4)];
        assert_eq!(read(again), [meta(1), meta(3)]);
    }

    #[test]
    fn handover_counts_only_at_the_end_of_the_journal() {
        let (mut recovery, shared) = (Recovery::default(), SharedIndex::default());
        let records = [Read::Handover, ops(1), Read::Handover, Read::Handover];
        for ((sequence, record), from) in (0..).zip(records).zip([Some(0), None, Some(2), Some(2)])
        {
            recovery.take(&shared, sequence, 0, record);
            assert_eq!(recovery.handover_from, from);
        }
    }

    #[test]
    fn recovery_compacts_long_op_lists_while_reading() {
        let read = read((0..3 * OPS_MAX as u64).map(ops));
        assert!(read.len() <= OPS_MAX, "{}", read.len());
        assert_eq!(read.last(), Some(&meta(3 * OPS_MAX as u64 - 1)));
    }
}
