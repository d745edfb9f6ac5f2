//! Frees the files of a log that a few waiting messages would pin, by appending these again.

use bytes::Bytes;
use spanmq_queue::Tier;

use super::{CopiedBatch, Log, replay};

/// Compaction starts when the files from the oldest queued record on exceed twice the size of the queued
/// records plus this many bytes. It then moves at least as many bytes at once.
const SLACK_BYTES: usize = 3 << 20;
/// On-disk overhead per record, rounded up.
const RECORD_BYTES: usize = 32;

impl Log {
    /// Moves about `bytes` of the oldest records to the end, if the files are mostly garbage. A failure
    /// changes nothing, and shows in the next write of new messages.
    pub(super) fn compact(&mut self, bytes: usize, copies: Option<&mut Vec<CopiedBatch>>) {
        let moved = self.records_to_move(bytes.max(SLACK_BYTES));
        if moved.is_empty() {
            return;
        }
        let positions: Vec<_> =
            moved.iter().map(|(sequence, _)| self.position(*sequence)).collect();
        let records: Vec<&[u8]> = moved.iter().map(|(_, bytes)| &**bytes).collect();
        let header = replay::positions_record(&positions);
        let Ok(first) = self.append(Some(&header), &records, copies) else { return };
        for (((sequence, _), position), record) in moved.iter().zip(positions).zip(first..) {
            let old = self.queue.get_mut(*sequence).and_then(|it| it.record.replace(record));
            self.settled.0.extend(old);
            self.records.push_back((record, *sequence));
            self.positions.insert(*sequence, position);
        }
        self.has_moved = true;
        self.checkpoint();
    }

    fn records_to_move(&mut self, mut left: usize) -> Vec<(u64, Bytes)> {
        let (oldest, live) = (self.oldest_record(), self.queue.usage(Tier::Disk));
        let allowed = 2 * (live.bytes + live.messages * RECORD_BYTES) + SLACK_BYTES;
        let has_gaps = self.records.len() > live.messages;
        if !(has_gaps
            && self.spool.as_ref().is_some_and(|it| it.bytes_from(oldest) > allowed as u64))
        {
            return Vec::new();
        }
        let mut moved = Vec::new();
        for (_, sequence) in self.records.iter().filter(|it| self.is_current(**it)) {
            let record = self.queue.get(*sequence).and_then(|entry| self.read(entry).ok()?);
            let Some(record) = record.filter(|_| left > 0) else { break };
            left = left.saturating_sub(record.len());
            moved.push((*sequence, record));
        }
        moved
    }

    /// The place of an on-disk message in the order of a replay.
    pub(super) fn position(&self, sequence: u64) -> u64 {
        let record = || self.queue.get(sequence)?.record.map(replay::position_of);
        self.positions.get(&sequence).copied().or_else(record).unwrap_or(0)
    }
}
