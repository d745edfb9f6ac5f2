//! In-memory index of record positions, shared by the writer and its readers. Its lock is held only
//! briefly.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::record::HEADER_BYTES;

/// One file of the log.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) base: u64,
    pub(crate) path: Arc<Path>,
    pub(crate) file: Arc<File>,
    /// File offset of each record. `None` for a sealed segment that has not been scanned yet.
    pub(crate) offsets: Option<Vec<u32>>,
    /// File offset of the end of the last record, or the file length if `offsets` is `None`.
    pub(crate) end: u64,
}

impl Segment {
    pub(crate) fn empty(base: u64, path: PathBuf, file: Arc<File>) -> Self {
        Self { base, path: path.into(), file, offsets: Some(Vec::new()), end: HEADER_BYTES }
    }

    /// Offsets where record `sequence` begins and ends.
    pub(crate) fn span(&self, sequence: u64) -> Option<(u64, u64)> {
        let at = usize::try_from(sequence.checked_sub(self.base)?).ok()?;
        let offsets = self.offsets.as_ref()?;
        let begin = u64::from(*offsets.get(at)?);
        let end = offsets.get(at + 1).map_or(self.end, |next| u64::from(*next));
        Some((begin, end))
    }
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
