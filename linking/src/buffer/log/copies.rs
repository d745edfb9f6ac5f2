//! What a log tells the nodes that keep copies of its records.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use super::Log;
use crate::buffer::CopiedBatch;
use crate::buffer::copied::encode;

/// Target size of a batch of records for replication. The last record may exceed it.
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of runs of settled records that wait to be reported. The messages of further ones are
/// sent again if the node fails.
const UNREPORTED_MAX: usize = 8_192;

#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The number that follows the last message in the files.
    pub(super) end: u64,
    /// Writes that replace older records and are still being replicated. Each has the number of the
    /// oldest record that was needed before it, which the mirrors must keep until then.
    pending: VecDeque<(Weak<()>, u64)>,
    /// The records that were settled behind a waiting one since the last report. `None` before the first.
    unreported: Option<Vec<Range<u64>>>,
}

impl Copies {
    /// Notes settled records, which must be sorted.
    pub(super) fn settled(&mut self, records: &[u64]) {
        let Some(unreported) = &mut self.unreported else { return };
        let runs = records.chunk_by(|a, b| a + 1 == *b).map(|run| run[0]..run[run.len() - 1] + 1);
        unreported.extend(runs.take(UNREPORTED_MAX - unreported.len()));
    }

    /// Notes the records that were settled before the log was opened, in ascending order. An earlier run may
    /// not have reported them.
    pub(super) fn inherit(&mut self, records: impl Iterator<Item = u64>) {
        let mut runs = Vec::<Range<u64>>::new();
        for record in records {
            if let Some(run) = runs.last_mut().filter(|run| run.end == record) {
                run.end += 1;
            } else if runs.len() < UNREPORTED_MAX {
                runs.push(record..record + 1);
            } else {
                break;
            }
        }
        if !runs.is_empty() {
            self.unreported = Some(runs);
        }
    }

    fn forget_stored(&mut self) {
        while self.pending.pop_front_if(|(pending, _)| pending.strong_count() == 0).is_some() {}
    }
}

impl Log {
    /// Adds written records, numbered from `first`, to `batches`. `are_moved` says that they replace
    /// older records.
    pub(super) fn copy(
        &mut self,
        first: u64,
        records: &[&[u8]],
        are_moved: bool,
        batches: Option<&mut Vec<CopiedBatch>>,
    ) {
        let mut from = std::mem::replace(&mut self.copies.end, first + records.len() as u64);
        let Some(batches) = batches else { return };
        self.copies.unreported.get_or_insert_default();
        let pending = Arc::default();
        if are_moved || self.is_latest() {
            self.copies.forget_stored();
            let oldest = self.oldest_record().min(first);
            self.copies.pending.push_back((Arc::downgrade(&pending), oldest));
        }
        let log: Option<Arc<str>> = self.name.as_ref().map(|name| name.to_string().into());
        let (mut begin, mut size) = (0, 0);
        for (count, record) in (1..).zip(records) {
            size += record.len();
            if size >= BATCH_BYTES || count == records.len() {
                let (end, pending) = (first + count as u64, pending.clone());
                let bytes = encode(from..end, &records[begin..count]);
                batches.push(CopiedBatch { log: log.clone(), run: self.run, end, bytes, pending });
                (from, begin, size) = (end, count, 0);
            }
        }
    }

    /// Returns the lowest record number whose copy is still needed, and the records behind it that were
    /// settled since the last call.
    pub(in crate::buffer) fn report(&mut self) -> (u64, Vec<Range<u64>>) {
        self.copies.forget_stored();
        if let Some((_, oldest)) = self.copies.pending.front() {
            return (*oldest, Vec::new());
        }
        let oldest = self.oldest_record();
        // After a crash, this node must not send what the copies have released. It would skip the later
        // messages that another node has recovered, and so end with an older one.
        self.checkpoint();
        let mut settled = self.copies.unreported.replace(Vec::new()).unwrap_or_default();
        settled.retain(|run| run.start > oldest);
        (oldest, settled)
    }

    /// Removes the messages among `records` that are not in flight and that `is_meant` accepts by their
    /// date. Returns their number.
    pub(in crate::buffer) fn skip(
        &mut self,
        records: &Range<u64>,
        is_meant: impl Fn(u64) -> bool,
    ) -> usize {
        let behind = self.spool.as_ref().map(|spool| {
            self.tail.remove_among(spool, records, |entry| is_meant(entry.head.at_ms))
        });
        // Messages that cannot be read now are sent twice.
        let behind = behind.and_then(Result::ok).unwrap_or_default();
        self.settled.0.extend(&behind);
        let [start, end] =
            [records.start, records.end].map(|at| self.records.partition_point(|it| it.0 < at));
        let waiting = self.records.range(start..end.max(start)).filter(|it| self.is_current(**it));
        let sequences = Vec::from_iter(waiting.map(|(_, sequence)| *sequence).filter(|it| {
            let entry = self.queue.get(*it);
            entry.is_some_and(|entry| is_meant(entry.head.at_ms)) && !self.is_in_flight(*it)
        }));
        sequences.iter().for_each(|sequence| drop(self.remove(*sequence)));
        self.checkpoint();
        sequences.len() + behind.len()
    }
}
