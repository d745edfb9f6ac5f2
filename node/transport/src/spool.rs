//! The on-disk queue of messages for an unreachable peer. Only its index is in memory.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::path::PathBuf;

use spanmq_forward::{Item, decode_record, encode_record};
use spanmq_segment::{Replayed, SegmentError, Spool};

/// The size of one read, and of one write when messages are moved.
const PORTION_BYTES: u64 = 256 << 10;
/// Evicted messages are left in the files until they take this much.
const WASTE_MIN_BYTES: u64 = 1 << 20;
/// The size of the first files. Later ones grow with the spool, because space is freed in whole files.
const FILE_MIN_BYTES: u64 = 4 << 20;
/// Begins a record with a big-endian sequence number, up to which the messages in earlier records are
/// done. A trim does not reach messages that were moved behind newer ones.
const DONE_THROUGH: u8 = 0x13;

/// The spool of one peer, with one message per record. Its folder is created at the first write.
pub(super) struct PeerSpool {
    dir: PathBuf,
    /// Whether to sync writes, so that messages acknowledged from the spool survive a power loss.
    fsync: bool,
    files: Option<Spool>,
    /// The messages that are still queued, by sequence number.
    index: VecDeque<Entry>,
    /// The highest sequence number that was evicted. Older messages keep its record on the disk.
    evicted_through: u64,
}

#[derive(Clone, Copy)]
struct Entry {
    sequence: u64,
    record: u64,
    /// The oldest record that this or any later message needs.
    oldest: u64,
    size: u32,
}

impl Entry {
    fn new(record: u64, item: &Item) -> Self {
        Self { sequence: item.sequence, record, oldest: record, size: item.weight() as u32 }
    }
}

/// An opened spool.
pub(super) struct Opened {
    pub(super) spool: PeerSpool,
    /// Identifies the run of sequence numbers that the recovered messages belong to. The peer
    /// detects duplicates within one such stream.
    pub(super) stream: u64,
}

impl Drop for PeerSpool {
    /// Closes the files cleanly when the node stops or the queue restarts, so that the next open
    /// treats missing records as damage.
    fn drop(&mut self) {
        if let Some(files) = &mut self.files {
            files.close();
        }
    }
}

impl PeerSpool {
    fn empty(dir: PathBuf, fsync: bool) -> Self {
        Self { dir, fsync, files: None, index: VecDeque::new(), evicted_through: 0 }
    }

    /// Opens the spool and indexes its queued messages. An empty spool gets a new stream ID,
    /// because the sequence numbers used under the old ID are no longer known.
    ///
    /// # Errors
    /// [`SegmentError`]: its files cannot be read.
    pub(super) fn open(dir: PathBuf, fsync: bool) -> Result<Opened, SegmentError> {
        let mut spool = Self::empty(dir, fsync);
        let (mut found, mut stream, mut trimmed, mut done) = (Vec::new(), 0, 0, (0, 0));
        // A full disk can leave the folder empty, and a first file would need space.
        let is_empty = std::fs::read_dir(&spool.dir).is_ok_and(|mut it| it.next().is_none());
        if spool.dir.exists() && !is_empty {
            spool.files = Some(Spool::open(&spool.dir, fsync, |replayed| match replayed {
                Replayed::Message(record, bytes) => {
                    if let Some(sequence) = done_through(&bytes) {
                        done = (record, sequence);
                    } else if let Some((of, items)) = decode_record(&bytes.into()) {
                        found.extend(items.iter().map(|it| Entry::new(record, it)));
                        stream = of;
                    }
                }
                Replayed::DoneBefore(record) => trimmed = record,
            })?);
        }
        found.retain(|it| it.record >= trimmed && (it.record > done.0 || it.sequence > done.1));
        // A message that was moved can be there twice.
        found.sort_unstable_by_key(|it| (it.sequence, Reverse(it.record)));
        found.dedup_by_key(|it| it.sequence);
        found.shrink_to_fit();
        spool.index = found.into();
        spool.update_oldest(spool.index.len());
        let stream = if spool.index.is_empty() { rand::random() } else { stream };
        Ok(Opened { spool, stream })
    }

    /// Logs the error and returns an empty spool in place of an unreadable one. Writes to it may
    /// fail too.
    pub(super) fn unread(dir: PathBuf, fsync: bool, error: &SegmentError) -> Opened {
        let error = error as &dyn std::error::Error;
        tracing::error!(error, dir = %dir.display(), "the spool of a peer cannot be read; its messages are not delivered");
        Opened { spool: Self::empty(dir, fsync), stream: rand::random() }
    }

    /// The sequence number and size of each queued message, in order.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (u64, usize)> {
        self.index.iter().map(|it| (it.sequence, it.size as usize))
    }

    pub(super) fn append(&mut self, stream: u64, items: &[Item]) -> Result<(), SegmentError> {
        let first = self.write(stream, items)?;
        self.index.extend((first..).zip(items).map(|(record, item)| Entry::new(record, item)));
        Ok(())
    }

    /// Returns the number of the first record.
    fn write(&mut self, stream: u64, items: &[Item]) -> Result<u64, SegmentError> {
        let files = match &mut self.files {
            Some(files) => files,
            None => self.files.insert(Spool::open(&self.dir, self.fsync, drop)?),
        };
        files.limit_files_to(FILE_MIN_BYTES.max(files.bytes_on_disk() / 16));
        files.append(&Vec::from_iter(items.iter().map(|item| encode_record(stream, item))))
    }

    /// Calls `each` for the messages with these sequence numbers, except those that are gone or damaged.
    ///
    /// # Errors
    /// A read has failed, and may work later.
    pub(super) fn read(
        &self,
        sequences: &[u64],
        mut each: impl FnMut(Item),
    ) -> Result<(), SegmentError> {
        let Some(files) = &self.files else { return Ok(()) };
        let (mut first, mut ahead) = (0, Vec::new());
        for &sequence in sequences {
            let Some(record) = self.place(sequence).map(|it| self.index[it].record) else {
                continue;
            };
            if !(first..first + ahead.len() as u64).contains(&record) {
                (first, ahead) = (record, read_from(files, record)?);
            }
            let bytes = ahead.get_mut((record - first) as usize).map(std::mem::take);
            let items = bytes.and_then(|it| decode_record(&it.into())).map(|(_, items)| items);
            items.into_iter().flatten().filter(|it| it.sequence == sequence).for_each(&mut each);
        }
        Ok(())
    }

    fn place(&self, sequence: u64) -> Option<usize> {
        self.index.binary_search_by_key(&sequence, |it| it.sequence).ok()
    }

    /// Discards the messages with these ascending sequence numbers. If older ones keep too many such
    /// records on the disk, it moves those to the end of the files.
    pub(super) fn evict(&mut self, stream: u64, sequences: &[u64]) -> Result<(), SegmentError> {
        self.evicted_through = self.evicted_through.max(sequences.last().copied().unwrap_or(0));
        let end = self.index.partition_point(|it| it.sequence <= self.evicted_through);
        let mut older = Vec::from_iter(self.index.drain(..end));
        older.retain(|it| sequences.binary_search(&it.sequence).is_err());
        let Some(files) = &self.files else { return Ok(()) };
        let needed = self.index.front().map_or(files.end(), |it| it.oldest);
        older.iter().rev().for_each(|it| self.index.push_front(*it));
        let count = older.len();
        older.retain(|it| it.record < needed);
        let oldest = older.iter().map(|it| it.record).min().unwrap_or(needed);
        let (all, rest) = (files.bytes_from(oldest), files.bytes_from(needed));
        let moved_bytes: u64 = older.iter().map(|it| u64::from(it.size)).sum();
        // A copy is waste itself once it is done, so a long spool moves less often.
        let is_due = all.saturating_sub(rest) > 2 * moved_bytes + rest / 4 + WASTE_MIN_BYTES;
        let moved = if is_due { self.move_to_end(stream, &older) } else { Ok(()) };
        self.update_oldest(count);
        if is_due && let Some((files, front)) = self.files.as_mut().zip(self.index.front()) {
            // The copies must be on the disk before their originals leave it.
            files.sync_before_trim(front.oldest)?;
        }
        self.forget(0);
        moved
    }

    fn move_to_end(&mut self, stream: u64, entries: &[Entry]) -> Result<(), SegmentError> {
        let mut entries = entries.iter().peekable();
        while entries.peek().is_some() {
            let (mut sequences, mut bytes, mut items) = (Vec::new(), 0, Vec::new());
            while let Some(entry) = entries.next_if(|_| bytes < PORTION_BYTES) {
                bytes += u64::from(entry.size);
                sequences.push(entry.sequence);
            }
            self.read(&sequences, |it| items.push(it))?;
            if items.is_empty() {
                continue;
            }
            for (record, item) in (self.write(stream, &items)?..).zip(&items) {
                let Some(place) = self.place(item.sequence) else { continue };
                self.index[place].record = record;
            }
        }
        Ok(())
    }

    /// Recomputes [`Entry::oldest`] for the first `count` entries.
    fn update_oldest(&mut self, count: usize) {
        let mut oldest = self.index.get(count).map_or(u64::MAX, |it| it.oldest);
        for entry in self.index.range_mut(..count).rev() {
            oldest = oldest.min(entry.record);
            entry.oldest = oldest;
        }
    }

    pub(super) fn forget(&mut self, upto: u64) {
        let mut newest = None;
        while let Some(entry) = self.index.pop_front_if(|it| it.sequence <= upto) {
            newest = newest.max(Some(entry.record));
        }
        if self.index.len() < self.index.capacity() / 4 {
            self.index.shrink_to(2 * self.index.len());
        }
        let Some(files) = &mut self.files else { return };
        let Some(front) = self.index.front() else { return files.clear() };
        files.trim(front.oldest);
        if newest > Some(front.oldest) {
            files.append_hint(&[&[DONE_THROUGH][..], &upto.to_be_bytes()].concat());
        }
    }
}

fn done_through(record: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*record.strip_prefix(&[DONE_THROUGH])?.first_chunk()?))
}

/// Reads some records from `record` on. Empty if that one is damaged.
fn read_from(files: &Spool, record: u64) -> Result<Vec<Vec<u8>>, SegmentError> {
    let read = match files.read_range(record..files.end(), PORTION_BYTES) {
        Err(error) if error.is_damage() => files.read_range(record..record + 1, 0),
        read => read,
    };
    match read {
        Err(error) if error.is_damage() => {
            tracing::error!(%error, "a spooled message cannot be read");
            Ok(Vec::new())
        }
        read => read,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(sequence: u64) -> Item {
        Item { sequence, acknowledged: true, message: vec![1; 10].into(), ..Item::default() }
    }

    fn held(spool: &PeerSpool) -> Vec<Item> {
        let (sequences, mut items) = (Vec::from_iter(spool.sizes().map(|it| it.0)), Vec::new());
        spool.read(&sequences, |it| items.push(it)).unwrap();
        items
    }

    #[test]
    fn interrupted_move_loses_no_message_and_revives_no_removed_one() {
        let dir = tempfile::tempdir().unwrap();
        let open = || PeerSpool::open(dir.path().join("2"), false).unwrap().spool;
        open().write(7, &[1, 2, 3, 4, 1, 2].map(item)).unwrap();
        open().forget(1);
        assert_eq!(held(&open()), [2, 3, 4].map(item));
        open().forget(3);
        assert_eq!(held(&open()), [item(4)]);
    }

    #[test]
    fn old_message_that_survives_evictions_does_not_keep_their_files() {
        let dir = tempfile::tempdir().unwrap();
        let open = || PeerSpool::open(dir.path().join("2"), false).unwrap().spool;
        let large = |sequence| Item { message: vec![1; 100_000].into(), ..item(sequence) };
        let mut spool = open();
        (1..=200).for_each(|it| spool.append(7, &[large(it)]).unwrap());
        spool.evict(7, &Vec::from_iter(2..=180)).unwrap();
        assert!(spool.files.as_ref().unwrap().bytes_on_disk() < 8 << 20);
        let kept = Vec::from_iter([1].into_iter().chain(181..=200).map(large));
        assert!(held(&spool) == kept);
        drop(spool);
        assert!(held(&open()) == kept);
    }

    #[test]
    fn spool_damaged_after_a_clean_stop_is_rejected_and_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("2");
        let mut spool = PeerSpool::open(dir.clone(), false).unwrap().spool;
        spool.append(7, &[item(1), item(2)]).unwrap();
        drop(spool);
        let file = dir.join("00000000000000000000.seg");
        let whole = std::fs::read(&file).unwrap();
        std::fs::write(&file, &whole[..whole.len() - 1]).unwrap();
        assert!(PeerSpool::open(dir.clone(), false).is_err_and(|error| error.is_damage()));
        std::fs::write(&file, &whole).unwrap();
        let Opened { stream, spool } = PeerSpool::open(dir, false).unwrap();
        assert_eq!((stream, held(&spool)), (7, vec![item(1), item(2)]));
    }
}
