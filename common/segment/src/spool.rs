//! The files of an outbound queue, for a peer or a link (decision 20).
//!
//! A spool is a segment log of messages and marks. A mark is the byte `0x12` and a big-endian record
//! number, and says that all records before that one are done. No message may begin with this byte.

use std::error::Error;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::files::io_error;
use crate::{SegmentError, SegmentLog, SegmentOptions, SegmentReader};

const MARK: u8 = 0x12;

/// A record that [`Spool::open`] replays. Records are replayed in write order.
#[derive(Debug, PartialEq, Eq)]
pub enum Replayed {
    /// A record number and its message.
    Message(u64, Vec<u8>),
    /// A trim mark: the messages before this record number need not be sent any more.
    DoneBefore(u64),
}

/// An on-disk queue that holds messages until their destination has received them.
#[derive(Debug)]
pub struct Spool {
    dir: PathBuf,
    log: SegmentLog,
    /// Whether each append is synced to disk (`durability = local+fsync`).
    fsync: bool,
}

impl Spool {
    /// Opens or creates the spool in `dir`, and replays it.
    ///
    /// # Errors
    /// The files cannot be used. Damage is reported and left as it is.
    pub fn open(
        dir: &Path,
        fsync: bool,
        mut replay: impl FnMut(Replayed),
    ) -> Result<Self, SegmentError> {
        let (log, report) = SegmentLog::open(dir, SegmentOptions::default())?;
        if let Some(tail) = report.torn {
            tracing::warn!(?tail, dir = %dir.display(), "a spool ended in a torn record");
        }
        for record in log.iter_from(log.first()) {
            let (number, bytes) = record?;
            match bytes.split_first().map(|(kind, rest)| (*kind, rest.first_chunk())) {
                // Skip an empty record, which `spanmq repair` writes in place of a damaged one.
                None => {}
                Some((MARK, Some(done))) => replay(Replayed::DoneBefore(u64::from_be_bytes(*done))),
                Some(_) => replay(Replayed::Message(number, bytes)),
            }
        }
        Ok(Self { dir: dir.to_owned(), log, fsync })
    }

    /// The number that the next record gets.
    pub fn end(&self) -> u64 {
        self.log.next()
    }

    /// Total size of the spool's files, including trimmed records that are not deleted yet.
    pub fn bytes_on_disk(&self) -> u64 {
        self.log.bytes_on_disk()
    }

    /// Sets the size of new files, within bounds. Space is freed in whole files, so a small spool needs
    /// small files, while a large spool must not run out of file descriptors.
    pub fn limit_files_to(&mut self, bytes: u64) {
        self.log.set_segment_bytes(bytes.clamp(1 << 20, SegmentOptions::default().segment_bytes));
    }

    /// Deletes all files of a spool whose messages are all done. Unlike [`Spool::clear`], it keeps
    /// the record numbers even across a crash, but needs a little free space.
    pub fn shrink(&mut self) {
        if self.log.seal().is_ok() {
            let purged = self.log.purge_before(self.end());
            self.warn(purged, "old files of a spool could not be removed");
        }
    }

    /// Appends messages in one write, and returns the record number of the first.
    ///
    /// # Errors
    /// The write or sync failed: none of the messages may be acknowledged.
    pub fn append(&mut self, messages: &[impl AsRef<[u8]>]) -> Result<u64, SegmentError> {
        let first = self.log.append_batch(messages)?;
        if self.fsync {
            self.log.sync_or_undo(first)?;
        }
        Ok(first)
    }

    /// Appends a record that only saves work after a restart, so it is not synced and may fail.
    pub fn append_hint(&mut self, record: &[u8]) {
        let appended = self.log.append(record).map(drop);
        self.warn(appended, "a spool cannot be written; messages may be sent twice");
    }

    /// Size of the records from this one on.
    pub fn bytes_from(&self, record: u64) -> u64 {
        self.log.reader().bytes_between(record, self.end())
    }

    /// Syncs the spool if trimming it to `oldest` would delete a file. Returns whether it has synced.
    ///
    /// # Errors
    /// As [`SegmentLog::sync`].
    pub fn sync_before_trim(&mut self, oldest: u64) -> Result<bool, SegmentError> {
        self.log.frees_file(oldest).then(|| self.log.sync()).transpose().map(|it| it.is_some())
    }

    /// A reader for other threads, which does not hold up writes.
    pub fn reader(&self) -> SegmentReader {
        self.log.reader()
    }

    /// The message in a record, unless it was trimmed.
    ///
    /// # Errors
    /// As [`SegmentLog::read`].
    pub fn read(&self, record: u64) -> Result<Option<Vec<u8>>, SegmentError> {
        self.log.read(record)
    }

    /// The first of these `records`, up to `bytes_max` in all, and at least one unless it was trimmed.
    ///
    /// # Errors
    /// As [`SegmentLog::read`].
    pub fn read_range(
        &self,
        records: Range<u64>,
        bytes_max: u64,
    ) -> Result<Vec<Vec<u8>>, SegmentError> {
        self.log.reader().read_range(records.start, records.end, bytes_max)
    }

    /// Marks the records before `oldest` as no longer needed, and deletes the files that hold only
    /// such records. The files are deleted even if the disk is too full to write the mark.
    pub fn trim(&mut self, oldest: u64) {
        if oldest > self.log.first() {
            let marked = self.log.append(&[&[MARK][..], &oldest.to_be_bytes()].concat());
            let trimmed = marked.and(self.log.purge_before(oldest));
            self.warn(trimmed, "a spool cannot be trimmed; messages may be sent twice");
        }
    }

    /// Deletes all records. This costs more than [`Spool::trim`], and frees the newest file too.
    pub fn clear(&mut self) {
        let cleared = self.log.reset(self.end());
        self.warn(cleared, "a spool cannot be cleared; messages may be sent twice");
    }

    /// Records a clean stop: anything missing at the next start is damage, not a torn tail.
    pub fn close(&mut self) {
        let closed = self.log.close();
        self.warn(closed, "cannot record the clean shutdown of a spool");
    }

    fn warn(&self, result: Result<(), SegmentError>, what: &str) {
        if let Err(error) = result {
            tracing::warn!(error = &error as &dyn Error, dir = %self.dir.display(), "{what}");
        }
    }
}

/// Lists the subdirectories of `dir`, one per spool. Empty if `dir` does not exist.
///
/// # Errors
/// `dir` cannot be listed.
pub fn folders_in(dir: &Path) -> Result<Vec<PathBuf>, SegmentError> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(Iterator::collect::<Result<Vec<_>, _>>),
    };
    let paths = entries.map_err(io_error("list", dir))?.into_iter().map(|entry| entry.path());
    Ok(paths.filter(|path| path.is_dir()).collect())
}
