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
        let position =
            |(sequence, _): &(u64, _)| self.queue.get(*sequence).map_or(0, |it| it.position);
        let positions: Vec<_> = moved.iter().map(position).collect();
        let records: Vec<&[u8]> = moved.iter().map(|(_, bytes)| &**bytes).collect();
        let header = replay::positions_record(&positions);
        let Ok(first) = self.append(Some(&header), &records, copies) else { return };
        for ((sequence, _), record) in moved.iter().zip(first..) {
            let old = self.queue.get_mut(*sequence).and_then(|it| it.record.replace(record));
            self.settled.0.extend(old);
            self.records.push_back((record, *sequence));
        }
        self.has_moved = true;
        self.checkpoint();
    }

    fn records_to_move(&mut self, mut left: usize) -> Vec<(u64, Bytes)> {
        let (oldest, live) = (self.oldest_queued_record(), self.usage(Tier::Disk));
        let allowed = 2 * (live.bytes + live.messages * RECORD_BYTES) + SLACK_BYTES;
        let has_gaps = self.records.len() > self.queue.usage(Tier::Disk).messages;
        if !(has_gaps
            && self.spool.as_ref().is_some_and(|it| it.bytes_from(oldest) > allowed as u64))
        {
            return Vec::new();
        }
        // The tail pins the files from its first record on.
        let (mut moved, end) = (Vec::new(), self.tail.oldest_record().unwrap_or(u64::MAX));
        let records = self.records.iter().take_while(|(record, _)| *record < end);
        for (_, sequence) in records.filter(|it| self.is_current(**it)) {
            let record = self.queue.get(*sequence).and_then(|entry| self.read(entry).ok()?);
            let Some(record) = record.filter(|_| left > 0) else { break };
            left = left.saturating_sub(record.len());
            moved.push((*sequence, record));
        }
        moved
    }
}
