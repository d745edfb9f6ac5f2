//! What a log held when it was closed. Only a crash tears a tail: whatever is missing of a log that was
//! closed is damage, and records that were promised are gone with it.
//!
//! ```text
//! note = version u32 | first sequence u64 | next sequence u64 | crc32 u32
//! ```
//! The note goes before anything in the log changes.

use std::{fs, io, path::Path};

use crate::{
    SegmentError,
    fault::Faults,
    files::{self, io_error},
};

/// File that tells what a closed log held. A program that does not know it takes it for a leftover by
/// this name, and removes it when it opens the log.
pub const NAME: &str = "closed.seg.tmp";
const VERSION: u32 = 1;
const BYTES: usize = 24;

/// The records of a closed log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed {
    /// Sequence of the first one in the oldest file.
    pub(crate) first: u64,
    /// The sequence behind the last one.
    pub(crate) next: u64,
}

/// The note in `dir`. One that cannot be read says nothing.
pub(crate) fn read(dir: &Path) -> Result<Option<Closed>, SegmentError> {
    let path = dir.join(NAME);
    match fs::read(&path) {
        Ok(bytes) => {
            let closed = decode(&bytes);
            if closed.is_none() {
                tracing::warn!(file = %path.display(), "what a log held at its end cannot be read");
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

/// Takes the note away, durably.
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
