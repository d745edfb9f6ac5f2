//! In-memory index of record positions, shared by the writer and its readers. Its lock is held only
//! briefly.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::{
    SegmentError,
    files::io_error,
    offsets::{Block, Offsets},
    record::{self, HEADER_BYTES},
};

/// One file of the log.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) base: u64,
    pub(crate) path: Arc<Path>,
    pub(crate) file: Arc<File>,
    /// `None` for a sealed segment that has not been scanned yet.
    pub(crate) offsets: Option<Offsets>,
    /// File offset of the end of the last record, or the file length if `offsets` is `None`.
    pub(crate) end: u64,
}

impl Segment {
    pub(crate) fn empty(base: u64, path: PathBuf, file: Arc<File>) -> Self {
        Self { base, path: path.into(), file, offsets: Some(Offsets::default()), end: HEADER_BYTES }
    }

    /// The blocks from the one with record `sequence` on; none if the segment lacks that record.
    pub(crate) fn blocks_from(&self, sequence: u64) -> impl Iterator<Item = Block> {
        let known = self.offsets.as_ref().zip(sequence.checked_sub(self.base));
        known.into_iter().flat_map(|(offsets, record)| offsets.blocks_from(record, self.end))
    }

    /// Reads the offset at which record `sequence` begins, if the segment has that record.
    ///
    /// # Errors
    /// The records before it in its block cannot be read.
    pub(crate) fn offset_of(&self, sequence: u64) -> Result<Option<u64>, SegmentError> {
        let Some(Block { records, bytes }) = self.blocks_from(sequence).next() else {
            return Ok(None);
        };
        let before = sequence - self.base - records.start;
        let mut block = vec![0; if before == 0 { 0 } else { (bytes.end - bytes.start) as usize }];
        self.file.read_exact_at(&mut block, bytes.start).map_err(io_error("read", &self.path))?;
        match record::skip(&block, before) {
            Some(at) => Ok(Some(bytes.start + at as u64)),
            None => Err(changed(&self.path, bytes.start, sequence)),
        }
    }
}

/// The error for a record that was intact when it was written or scanned, and no longer is.
pub(crate) fn changed(file: &Path, offset: u64, sequence: u64) -> SegmentError {
    let detail = "the record changed after it was written";
    SegmentError::Damaged { file: file.to_path_buf(), offset, sequence, detail }
}

/// The segments of a log and its range of sequence numbers.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// Oldest segment first, with consecutive sequence numbers. Never empty once the log is open.
    pub(crate) segments: Vec<Segment>,
    /// First readable sequence number. Older records count as purged even if their file still
    /// exists.
    pub(crate) first: u64,
    /// Sequence number of the next record to be appended.
    pub(crate) next: u64,
    /// Incremented by every operation that removes records, so that a reader can distinguish a
    /// concurrent removal from damage.
    pub(crate) removals: u64,
}

impl Index {
    /// Position in `segments` of the segment that holds record `sequence`, if the log has that
    /// record.
    pub(crate) fn position(&self, sequence: u64) -> Option<usize> {
        if sequence < self.first || sequence >= self.next {
            return None;
        }
        self.segments.partition_point(|segment| segment.base <= sequence).checked_sub(1)
    }

    /// Removes record `sequence` and all later ones. The remaining ones of its segment `end` at this
    /// offset. Returns the segments to delete.
    pub(crate) fn shorten(&mut self, sequence: u64, end: u64) -> Vec<Segment> {
        let sequence = sequence.max(self.segments.first().map_or(0, |segment| segment.base));
        let keep = self.segments.partition_point(|segment| segment.base < sequence).max(1);
        let dropped = self.segments.split_off(keep);
        self.removals += 1;
        (self.first, self.next) = (self.first.min(sequence), sequence);
        let newest = self.newest_mut();
        newest.end = end;
        if let Some(offsets) = &mut newest.offsets {
            offsets.truncate(sequence - newest.base);
        }
        dropped
    }

    pub(crate) fn newest(&self) -> &Segment {
        self.segments.last().expect("an open log has at least one segment")
    }

    pub(crate) fn newest_mut(&mut self) -> &mut Segment {
        self.segments.last_mut().expect("an open log has at least one segment")
    }
}

/// A shared, mutex-protected handle to the index.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedIndex(Arc<Mutex<Index>>);

impl SharedIndex {
    pub(crate) fn new(index: Index) -> Self {
        Self(Arc::new(Mutex::new(index)))
    }

    /// The newest segment's file and path, and the end of its last record.
    pub(crate) fn newest_file(&self) -> (Arc<File>, Arc<Path>, u64) {
        let index = self.lock();
        let newest = index.newest();
        (newest.file.clone(), newest.path.clone(), newest.end)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Index> {
        // Poisoning is ignored: no code under the lock can leave the index half updated.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
