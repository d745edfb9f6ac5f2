//! The close marker: a file that records which records a log held when it was closed cleanly. Only
//! a crash can tear the tail of a log, so any record missing from a closed log counts as damage.
//!
//! ```text
//! marker = version u32 | first sequence u64 | next sequence u64 | crc32 u32
//! ```
//! The marker is removed before the log is modified.

use std::{fs, io, path::Path};

use crate::{
    SegmentError,
    fault::Faults,
    files::{self, io_error},
};

/// File name of the close marker. Despite its suffix, it is not a temporary file.
pub const NAME: &str = "closed.seg.tmp";
const VERSION: u32 = 1;
const BYTES: usize = 24;

/// The range of records that the log held when it was closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed {
    /// Sequence number of the first record in the oldest segment file.
    pub(crate) first: u64,
    /// One past the sequence number of the last record.
    pub(crate) next: u64,
}

/// Reads the close marker in `dir`. A missing or corrupt marker yields `None`.
pub(crate) fn read(dir: &Path) -> Result<Option<Closed>, SegmentError> {
    let path = dir.join(NAME);
    match fs::read(&path) {
        Ok(bytes) => {
            let closed = decode(&bytes);
            if closed.is_none() {
                tracing::warn!(file = %path.display(), "ignoring the corrupt close marker of a log");
            }
            Ok(closed)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("read", &path)(error)),
    }
}

pub(crate) fn write(dir: &Path, closed: Closed, faults: &dyn Faults) -> Result<(), SegmentError> {
    files::create_durably(&dir.join(NAME), &encode(closed), faults).map(drop)
}

/// Removes the close marker durably.
pub(crate) fn remove(dir: &Path) -> Result<(), SegmentError> {
    let path = dir.join(NAME);
    match fs::remove_file(&path) {
        Ok(()) => files::sync_dir(dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_error("remove", &path)(error)),
    }
}

fn encode(Closed { first, next }: Closed) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BYTES);
    bytes.extend(VERSION.to_le_bytes());
    bytes.extend(first.to_le_bytes());
    bytes.extend(next.to_le_bytes());
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Closed> {
    let (version, rest) = bytes.split_first_chunk()?;
    let (first, rest) = rest.split_first_chunk()?;
    let (next, _) = rest.split_first_chunk()?;
    let closed = Closed { first: u64::from_le_bytes(*first), next: u64::from_le_bytes(*next) };
    (u32::from_le_bytes(*version) == VERSION && encode(closed) == bytes).then_some(closed)
}
