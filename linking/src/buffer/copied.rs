//! Buffer replication: the batches that other nodes keep, and the reports by which they release them.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use serde::{Deserialize, Serialize};

use super::LinkBuffer;
use super::log_name::LogName;
use super::record::{Append, Head};

/// A batch of log records, for replication to other nodes.
#[derive(Debug, Clone)]
pub struct CopiedBatch {
    /// The name of the log. `None` for the log of the default class.
    pub log: Option<Arc<str>>,
    /// A random ID that changes each time the log is opened.
    pub run: u64,
    /// The number of the last record, plus one.
    pub end: u64,
    /// The records, each prefixed with its length.
    pub bytes: Bytes,
    /// The caller must keep this until the batch is replicated. Meanwhile the mirrors keep their
    /// older records, which compaction may have rewritten into this batch.
    pub pending: Arc<()>,
}

/// Encodes the messages that end the records `covered`. If other records precede them, the first of those
/// numbers follows as a record that is too short for a message.
pub(super) fn encode(covered: Range<u64>, messages: &[&[u8]]) -> Bytes {
    let start = covered.start.to_be_bytes();
    let trailer = (covered.end - covered.start > messages.len() as u64).then_some(&start[..]);
    let records = messages.iter().copied().chain(trailer);
    let mut bytes = Vec::with_capacity(records.clone().map(|it| 4 + it.len()).sum());
    for record in records {
        bytes.put_u32(record.len() as u32);
        bytes.put_slice(record);
    }
    bytes.into()
}

/// Decodes a batch that ends at `end`. Returns the records that it covers, and its messages, which are the
/// last of them.
pub(super) fn decode(end: u64, mut bytes: Bytes) -> (Range<u64>, Vec<Append>) {
    let (mut start, mut messages) = (None, Vec::new());
    while let Some(len) = bytes.try_get_u32().ok().filter(|len| *len as usize <= bytes.len()) {
        let record = bytes.split_to(len as usize);
        match record.split_first().and_then(|(kind, rest)| Head::read(*kind, rest)) {
            Some(head) => messages.push(Append { head, record, class: None }),
            None => start = record.first_chunk().copied().map(u64::from_be_bytes),
        }
    }
    (start.unwrap_or(end.saturating_sub(messages.len() as u64))..end, messages)
}

/// How far one log of a link's buffer has been sent. It determines which replicas of the log's
/// batches other nodes must still keep.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BufferProgress {
    run: u64,
    /// Records before this number were sent to the remote, or dropped by the buffer's limits.
    done: u64,
    /// The record number at which the log ended when it was opened. `None` if the link's earlier
    /// buffer was deleted on purpose, so that none of its messages must be recovered.
    inherited: Option<u64>,
    /// The records behind `done` that were sent or dropped since the previous report.
    settled: Vec<Range<u64>>,
    /// The logical time that the log's first messages count with, if it is later than their own because
    /// another node has recovered their predecessors. Otherwise 0.
    pub floor_ms: u64,
}

impl BufferProgress {
    /// The progress reported for a deleted link: other nodes may delete all replicas of
    /// its buffered messages.
    pub const DROPPED: Self =
        Self { done: u64::MAX, inherited: None, settled: Vec::new(), run: 0, floor_ms: 0 };
    /// The progress assumed for a log whose node was lost: all its batches must be recovered from
    /// their replicas on other nodes.
    pub const LOST: Self =
        Self { run: 0, done: 0, inherited: Some(0), settled: Vec::new(), floor_ms: 0 };

    /// Returns two thresholds for the replicated batches written during `run` (one opening of the
    /// log). A batch that ends at or before the first record number is no longer needed. A batch
    /// that ends after the second is missing from the buffer and must be recovered.
    #[must_use]
    pub fn of(&self, run: u64) -> (u64, Option<u64>) {
        match self.inherited {
            _ if run == self.run => (self.done, None),
            Some(inherited) => (self.done.min(inherited), Some(inherited)),
            None => (u64::MAX, None),
        }
    }

    /// The newly settled records of `run`, which a recovery must leave out.
    #[must_use]
    pub fn settled_in(&self, run: u64) -> Vec<Range<u64>> {
        let end = self.of(run).1.unwrap_or(u64::MAX);
        let runs = self.settled.iter().map(|it| it.start..it.end.min(end));
        runs.filter(|it| !it.is_empty()).collect()
    }
}

/// A log that was sent and deleted. If it had lost its end before it was opened, the copies of that end
/// must still be recovered.
#[derive(Debug)]
pub(super) struct Finished {
    pub(super) name: LogName,
    pub(super) run: u64,
    pub(super) inherited: u64,
}

impl LinkBuffer {
    /// Returns the progress of the named log, or of the default class's log for `None`.
    /// `was_dropped` means that an earlier buffer of this link was dropped since the process
    /// started.
    pub(crate) fn progress(&mut self, log: Option<&str>, was_dropped: bool) -> BufferProgress {
        let name = log.and_then(LogName::parse);
        let finished = self.finished.iter().find(|it| Some(&it.name) == name.as_ref());
        let finished = finished.map(|&Finished { run, inherited, .. }| BufferProgress {
            run,
            inherited: Some(inherited),
            ..BufferProgress::DROPPED
        });
        match self.logs_mut().find(|log| log.name == name) {
            Some(log) => {
                let ((done, settled), inherited) = (log.report(), log.inherited);
                let inherited = (!was_dropped).then_some(inherited);
                let first = log.first_pending().map(|(_, it)| (it.order_ms(), log.order_ms(it)));
                let floor_ms = first.filter(|(own, ms)| own < ms).map_or(0, |(_, ms)| ms);
                BufferProgress { run: log.run, done, inherited, settled, floor_ms }
            }
            None if was_dropped => BufferProgress::DROPPED,
            None => finished.unwrap_or(BufferProgress::LOST),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_of_lost_buffer_records_are_kept_when_their_record_numbers_are_reused() {
        let settled = vec![4..6, 8..12, 60..61];
        let restored =
            BufferProgress { run: 2, done: 50, inherited: Some(10), settled, floor_ms: 0 };
        assert_eq!((restored.of(2), restored.of(1)), ((50, None), (10, Some(10))));
        assert_eq!(restored.settled_in(2), restored.settled);
        assert_eq!(restored.settled_in(1), [4..6, 8..10]);
        assert_eq!(BufferProgress { inherited: None, ..restored }.of(1), (u64::MAX, None));
    }
}
