//! A sparse index of the records in one file. It has an entry for each block of records, so a backlog
//! takes about a thousandth of its size in memory, however small its records are. Pure.

use std::ops::Range;

/// A block has consecutive records of at most this total size, or one larger record.
const BLOCK_BYTES: u64 = 8 << 10;

/// Consecutive records that are read together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    /// Their numbers, counted from the start of the file.
    pub(crate) records: Range<u64>,
    pub(crate) bytes: Range<u64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Offsets {
    /// The number and the file offset of the first record of each block.
    starts: Vec<(u32, u32)>,
    count: u32,
}

impl Offsets {
    /// The number of records.
    pub(crate) fn count(&self) -> u64 {
        self.count.into()
    }

    /// Adds a record with these file offsets, the first of which must fit into 32 bits.
    pub(crate) fn push(&mut self, bytes: Range<u64>) {
        if self.starts.last().is_none_or(|(_, at)| bytes.end - u64::from(*at) > BLOCK_BYTES) {
            self.starts.push((self.count, bytes.start as u32));
        }
        self.count += 1;
    }

    /// Keeps only the first `count` records.
    pub(crate) fn truncate(&mut self, count: u64) {
        self.count = self.count.min(u32::try_from(count).unwrap_or(u32::MAX));
        self.starts.truncate(self.starts.partition_point(|(first, _)| *first < self.count));
    }

    /// The blocks from the one with `record` on. `end` is the offset that follows the last record.
    pub(crate) fn blocks_from(&self, record: u64, end: u64) -> impl Iterator<Item = Block> {
        let first = match record < self.count() {
            true => self.starts.partition_point(|(first, _)| u64::from(*first) <= record) - 1,
            false => self.starts.len(),
        };
        let start = move |at: usize| match self.starts.get(at) {
            Some((record, offset)) => (u64::from(*record), u64::from(*offset)),
            None => (self.count(), end),
        };
        (first..self.starts.len()).map(move |at| {
            let (from, to) = (start(at), start(at + 1));
            Block { records: from.0..to.0, bytes: from.1..to.1 }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_records_share_a_block_and_a_large_one_has_its_own() {
        let (mut offsets, mut end) = (Offsets::default(), 32);
        for bytes in [4_096, 4_096, 1, 9_000, 1, 1] {
            offsets.push(end..end + bytes);
            end += bytes;
        }
        let blocks = |offsets: &Offsets, from| {
            Vec::from_iter(offsets.blocks_from(from, end).map(|block| block.records))
        };
        assert_eq!(blocks(&offsets, 1), [0..2, 2..3, 3..4, 4..6]);
        assert_eq!(offsets.blocks_from(5, end).next().unwrap().bytes, end - 2..end);
        offsets.truncate(3);
        assert_eq!((blocks(&offsets, 0), blocks(&offsets, 3)), (vec![0..2, 2..3], vec![]));
    }
}
