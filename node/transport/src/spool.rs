//! The on-disk queue of messages for an unreachable peer.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use spanmq_forward::{Item, decode_record, encode_record};
use spanmq_segment::{Replayed, SegmentError, Spool};

/// Number of records per write when the spool is compacted.
const REWRITTEN_AT_ONCE: usize = 1_024;

/// The spool of one peer, with one message per record. Its folder is created at the first write.
pub(super) struct PeerSpool {
    dir: PathBuf,
    /// Whether to sync writes, so that messages acknowledged from the spool survive a power loss.
    fsync: bool,
    files: Option<Spool>,
    /// One entry per message that is still queued: the number of the oldest on-disk record that
    /// this or any later message needs, and the message's sequence number. Older records may be
    /// deleted.
    records: VecDeque<(u64, u64)>,
}

/// An opened spool and the items recovered from it.
pub(super) struct Opened {
    pub(super) spool: PeerSpool,
    /// Identifies the run of sequence numbers that the recovered messages belong to. The peer
    /// detects duplicates within one such stream.
    pub(super) stream: u64,
    pub(super) held: Vec<Item>,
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
    /// Opens the spool and recovers its queued messages. An empty spool gets a new stream ID,
    /// because the sequence numbers used under the old ID are no longer known.
    ///
    /// # Errors
    /// [`SegmentError`]: its files cannot be read.
    pub(super) fn open(dir: PathBuf, fsync: bool) -> Result<Opened, SegmentError> {
        let mut spool = Self { dir, fsync, files: None, records: VecDeque::new() };
        // Key by sequence number: an interrupted compaction leaves duplicates, out of order.
        let (mut found, mut done) = (BTreeMap::new(), 0);
        // A full disk can leave the folder empty, and a first file would need space.
        let is_empty = std::fs::read_dir(&spool.dir).is_ok_and(|mut it| it.next().is_none());
        if spool.dir.exists() && !is_empty {
            spool.files = Some(Spool::open(&spool.dir, fsync, |replayed| match replayed {
                Replayed::Message(record, bytes) => {
                    if let Some((stream, items)) = decode_record(&bytes.into()) {
                        found.extend(
                            items.into_iter().map(|it| (it.sequence, (record, stream, it))),
                        );
                    }
                }
                Replayed::DoneBefore(record) => done = record,
            })?);
        }
        found.retain(|_, (record, ..)| *record >= done);
        let mut oldest = u64::MAX;
        for (sequence, (record, ..)) in found.iter().rev() {
            oldest = oldest.min(*record);
            spool.records.push_front((oldest, *sequence));
        }
        let stream = found.values().last().map_or_else(rand::random, |(_, stream, _)| *stream);
        Ok(Opened { spool, stream, held: found.into_values().map(|(.., item)| item).collect() })
    }

    /// Logs the error and returns an empty spool in place of an unreadable one. Writes to it may
    /// fail too.
    pub(super) fn unread(dir: PathBuf, fsync: bool, error: &SegmentError) -> Opened {
        let error = error as &dyn std::error::Error;
        tracing::error!(error, dir = %dir.display(), "the spool of a peer cannot be read; its messages are not delivered");
        let spool = Self { dir, fsync, files: None, records: VecDeque::new() };
        Opened { spool, stream: rand::random(), held: Vec::new() }
    }

    pub(super) fn append(&mut self, stream: u64, items: &[Item]) -> Result<(), SegmentError> {
        let files = match &mut self.files {
            Some(files) => files,
            None => self.files.insert(Spool::open(&self.dir, self.fsync, drop)?),
        };
        let records: Vec<Vec<u8>> = items.iter().map(|item| encode_record(stream, item)).collect();
        let first = files.append(&records)?;
        self.records.extend((first..).zip(items.iter().map(|item| item.sequence)));
        Ok(())
    }

    /// Returns the number of untrimmed records on disk, including those of evicted items.
    pub(super) fn records(&self) -> usize {
        self.records.len()
    }

    /// Compacts the spool: appends the live `items` again, and discards all earlier records.
    pub(super) fn rewrite(&mut self, stream: u64, items: &[Item]) -> Result<(), SegmentError> {
        let before = std::mem::take(&mut self.records);
        for items in items.chunks(REWRITTEN_AT_ONCE) {
            if let Err(error) = self.append(stream, items) {
                self.records = before;
                return Err(error);
            }
        }
        self.forget(0);
        Ok(())
    }

    pub(super) fn forget(&mut self, upto: u64) {
        while self.records.front().is_some_and(|(_, sequence)| *sequence <= upto) {
            self.records.pop_front();
        }
        let Some(files) = &mut self.files else { return };
        match self.records.front() {
            Some((record, _)) => files.trim(*record),
            None => files.clear(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(sequence: u64) -> Item {
        Item { sequence, acknowledged: true, message: vec![1; 10].into(), ..Item::default() }
    }

    #[test]
    fn interrupted_spool_compaction_loses_no_message_and_revives_no_removed_one() {
        let dir = tempfile::tempdir().unwrap();
        let open = || PeerSpool::open(dir.path().join("2"), false).unwrap();
        open().spool.append(7, &[1, 2, 3, 4, 1, 2].map(item)).unwrap();
        open().spool.forget(1);
        assert!(open().held.ends_with(&[2, 3, 4].map(item)));
        open().spool.rewrite(7, &[3, 4].map(item)).unwrap();
        open().spool.forget(3);
        assert_eq!(open().held, [item(4)]);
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
        let Opened { stream, held, .. } = PeerSpool::open(dir, false).unwrap();
        assert_eq!((stream, held), (7, vec![item(1), item(2)]));
    }
}
