//! The index of the link batches in a journal. A slow publisher makes a batch of each message, so it has
//! no entry for each batch, but bitmaps, and an entry for each group of batches.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};

use roaring::RoaringTreemap;

use super::links::{BufferId, LinkBatch};

/// A group takes further batches until it has this many bytes.
const GROUP_BYTES: u64 = 256 << 10;
/// A batch that ends further than this from a group begins a new one. Otherwise cleaning would mix old
/// batches with new ones, and a search would have to read many groups.
const GAP_MAX: u64 = 4_096;

/// Batches of one buffer that follow each other in the journal. They are read and moved together.
#[derive(Debug)]
struct Group {
    sequences: Range<u64>,
    /// The lowest and the highest of their end positions.
    ends: RangeInclusive<u64>,
    bytes: u64,
    /// Whether it takes no further batches.
    is_sealed: bool,
}

impl Group {
    fn takes(&self, end: u64) -> bool {
        let gap = end.abs_diff(end.clamp(*self.ends.start(), *self.ends.end()));
        self.bytes < GROUP_BYTES && gap <= GAP_MAX && !self.is_sealed
    }
}

#[derive(Debug)]
struct Buffer {
    id: BufferId,
    /// The end positions of the batches that are still needed.
    ends: RoaringTreemap,
    /// The journal records of the groups.
    sequences: RoaringTreemap,
    /// In the order of the journal. A group stays while any of its batches may be needed.
    groups: VecDeque<Group>,
    /// Whether batches were released since the last sweep.
    has_released: bool,
}

/// The batches that a journal keeps, by the `run` of their buffer.
#[derive(Debug, Default)]
pub(super) struct LinkBatches {
    buffers: BTreeMap<u64, Buffer>,
    bytes: u64,
}

fn values_from(set: &RoaringTreemap, first: u64) -> impl Iterator<Item = u64> {
    let mut values = set.iter();
    values.advance_to(first);
    values
}

impl Buffer {
    fn records_of(&self, group: &Group) -> Vec<u64> {
        let records = values_from(&self.sequences, group.sequences.start);
        records.take_while(|it| *it < group.sequences.end).collect()
    }
}

impl LinkBatches {
    /// Notes that the newest record, `sequence`, holds `batch`.
    pub(super) fn keep(&mut self, batch: &LinkBatch, sequence: u64, bytes: u64) {
        let LinkBatch { buffer: id, end, .. } = batch;
        let buffer = self.buffers.entry(id.run).or_insert_with(|| {
            let (ends, sequences, groups) = Default::default();
            Buffer { id: id.clone(), ends, sequences, groups, has_released: false }
        });
        buffer.ends.insert(*end);
        buffer.sequences.insert(sequence);
        self.bytes += bytes;
        match buffer.groups.back_mut().filter(|it| it.takes(*end)) {
            Some(group) => {
                group.sequences.end = sequence + 1;
                group.ends = *group.ends.start().min(end)..=*group.ends.end().max(end);
                group.bytes += bytes;
            }
            None => {
                let (sequences, ends) = (sequence..sequence + 1, *end..=*end);
                buffer.groups.push_back(Group { sequences, ends, bytes, is_sealed: false });
            }
        }
    }

    pub(super) fn release(&mut self, run: u64, done: RangeInclusive<u64>) {
        let Some(buffer) = self.buffers.get_mut(&run) else { return };
        buffer.ends.remove_range(done);
        buffer.has_released = true;
        if buffer.ends.is_empty() {
            self.bytes -= buffer.groups.iter().map(|it| it.bytes).sum::<u64>();
            self.buffers.remove(&run);
        }
    }

    /// Forgets the groups whose batches are all released. It looks at each group, so it is not part of
    /// every release.
    pub(super) fn sweep(&mut self) {
        for Buffer { ends, sequences, groups, has_released, .. } in self.buffers.values_mut() {
            if !std::mem::take(has_released) {
                continue;
            }
            groups.retain(|group| {
                let first = values_from(ends, *group.ends.start()).next();
                let is_needed = first.is_some_and(|it| group.ends.contains(&it));
                if !is_needed {
                    sequences.remove_range(group.sequences.clone());
                    self.bytes -= group.bytes;
                }
                is_needed
            });
        }
    }

    /// Forgets a buffer's oldest group, because cleaning has moved its batches.
    pub(super) fn forget_oldest(&mut self, run: u64) {
        if let Some(buffer) = self.buffers.get_mut(&run)
            && let Some(group) = buffer.groups.pop_front()
        {
            buffer.sequences.remove_range(group.sequences);
            self.bytes -= group.bytes;
        }
    }

    /// Forgets the records before `first`, which the primary has purged.
    pub(super) fn purged(&mut self, first: u64) {
        for Buffer { sequences, groups, .. } in self.buffers.values_mut() {
            while let Some(group) = groups.pop_front_if(|it| it.sequences.end <= first) {
                self.bytes -= group.bytes;
            }
            if let Some(group) = groups.front_mut() {
                group.sequences.start = group.sequences.start.max(first);
            }
            sequences.remove_range(..first);
        }
        self.buffers.retain(|_, buffer| !buffer.groups.is_empty());
    }

    /// The size of the records that are still needed, rounded up to whole groups.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The oldest record that is still needed, and the run of its buffer.
    pub(super) fn oldest(&self) -> Option<(u64, u64)> {
        let first = |(run, it): (&u64, &Buffer)| Some((it.groups.front()?.sequences.start, *run));
        self.buffers.iter().filter_map(first).min()
    }

    /// Returns the records of a buffer's oldest group, which takes no further ones.
    pub(super) fn seal_oldest(&mut self, run: u64) -> Vec<u64> {
        let Some(buffer) = self.buffers.get_mut(&run) else { return Vec::new() };
        let Some(group) = buffer.groups.front_mut() else { return Vec::new() };
        group.is_sealed = true;
        buffer.records_of(&buffer.groups[0])
    }

    /// Each buffer with the end position of its oldest batch, sorted by that position.
    pub(super) fn buffers(&self) -> Vec<(BufferId, u64)> {
        let oldest = |it: &Buffer| Some((it.id.clone(), it.ends.min()?));
        let mut all: Vec<_> = self.buffers.values().filter_map(oldest).collect();
        all.sort_by_key(|(_, oldest)| *oldest);
        all
    }

    pub(super) fn is_needed(&self, batch: &LinkBatch) -> bool {
        self.buffers.get(&batch.buffer.run).is_some_and(|it| it.ends.contains(batch.end))
    }

    /// The end positions of a buffer's batches after position `after`, in order.
    pub(super) fn ends_after(&self, run: u64, after: u64) -> impl Iterator<Item = u64> {
        let buffer = self.buffers.get(&run).into_iter();
        buffer.flat_map(move |it| values_from(&it.ends, after.saturating_add(1)))
    }

    /// The start and the records of the narrowest group that may have the batch with this `end`, apart
    /// from the groups whose starts `are_read`.
    pub(super) fn search(&self, run: u64, end: u64, are_read: &[u64]) -> Option<(u64, Vec<u64>)> {
        let buffer = self.buffers.get(&run)?;
        let may_have =
            |it: &&Group| it.ends.contains(&end) && !are_read.contains(&it.sequences.start);
        let groups = buffer.groups.iter().filter(may_have);
        let group = groups.min_by_key(|it| it.ends.end() - it.ends.start())?;
        Some((group.sequences.start, buffer.records_of(group)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An index of batches of 1 KiB. The batch that ends at N is in record 2N.
    fn index(count: u64) -> LinkBatches {
        let (mut index, buffer) =
            (LinkBatches::default(), BufferId { node: 1, link: "eu".into(), run: 7 });
        for end in 1..=count {
            let batch = LinkBatch { buffer: buffer.clone(), end, bytes: Default::default() };
            index.keep(&batch, 2 * end, 1 << 10);
        }
        index
    }

    #[test]
    fn group_stays_until_its_last_batch_is_released() {
        let mut index = index(1_024);
        assert_eq!(index.buffers[&7].groups.len(), 4);
        for done in [0..=255, 257..=511, 512..=512] {
            index.release(7, done);
        }
        index.sweep();
        assert_eq!((index.bytes(), index.oldest()), (3 * GROUP_BYTES, Some((2, 7))));
        assert_eq!(Vec::from_iter(index.ends_after(7, 0).take(2)), [256, 513]);
        index.release(7, 256..=256);
        index.sweep();
        assert_eq!((index.bytes(), index.oldest()), (2 * GROUP_BYTES, Some((1_026, 7))));
        index.release(7, 0..=u64::MAX);
        assert_eq!((index.bytes(), index.buffers()), (0, vec![]));
    }

    #[test]
    fn purged_records_are_not_searched() {
        let mut index = index(512);
        index.purged(1_021);
        assert_eq!(index.search(7, 512, &[]), Some((1_021, vec![1_022, 1_024])));
        assert_eq!((index.search(7, 512, &[1_021]), index.search(7, 1, &[])), (None, None));
    }
}
