//! Inspects a damaged log and salvages its intact records.
//!
//! A lost record is replaced by an empty one, so that all others keep their sequence numbers. The
//! owner of the log interprets empty records: a session journal skips them. A Raft log has a
//! repair of its own, because a member's peers would trust a log with missing entries.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    SegmentError, SegmentLog, SegmentOptions,
    closed::{self, Closed},
    files::{self, io_error},
    record::{self, HEADER_BYTES},
    scan,
};

/// Number of records per write to the salvaged log.
const BATCH: usize = 1_024;

/// Result of inspecting the files of a log.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Inspection {
    /// Number of segment files.
    pub segments: usize,
    /// Number of intact records.
    pub records: u64,
    /// The sequence number after the last intact record.
    pub next: u64,
    /// Size of the torn tail. It was never synced, and the next open truncates it.
    pub torn_bytes: u64,
    /// The ranges of lost records, in log order.
    pub damage: Vec<Damage>,
}

/// A range of consecutive records that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The file in which the damage was found.
    pub file: PathBuf,
    /// File offset at which the damage starts. 0: records are missing before the file's first
    /// record.
    pub offset: u64,
    /// Sequence number of the first lost record.
    pub first: u64,
    /// Number of lost records.
    pub lost: u64,
}

/// Reads all files of the log in `dir` and changes nothing.
///
/// # Errors
/// [`SegmentError::Io`] when a file cannot be read.
pub fn inspect(dir: &Path) -> Result<Inspection, SegmentError> {
    read_intact(dir, |_, _| Ok(()))
}

/// Replaces the log in `dir` with a new log that holds its intact records. The old files are moved
/// to `aside`, which must not exist.
///
/// # Errors
/// [`SegmentError`]; the log is then unchanged.
pub fn salvage(dir: &Path, aside: &Path) -> Result<Inspection, SegmentError> {
    let fresh = files::with_suffix(dir, "salvage");
    if fresh.exists() {
        // Remove the leftovers of an interrupted salvage.
        fs::remove_dir_all(&fresh).map_err(io_error("remove", &fresh))?;
    }
    let first = scan::list(dir)?.first_key_value().map_or(0, |(base, _)| *base);
    let options = SegmentOptions { first_sequence: first, ..SegmentOptions::default() };
    let (mut log, _) = SegmentLog::open(&fresh, options)?;
    let mut batch: Vec<Vec<u8>> = Vec::new();
    let inspection = read_intact(dir, |sequence, payload| {
        while log.next() + (batch.len() as u64) < sequence {
            append(&mut log, &mut batch, &[])?;
        }
        append(&mut log, &mut batch, payload)
    })?;
    log.append_batch(&batch)?;
    log.sync()?;
    drop(log);
    fs::rename(dir, aside).map_err(io_error("move aside", dir))?;
    fs::rename(&fresh, dir).map_err(io_error("put the new log in the place of", dir))?;
    dir.parent().map_or(Ok(()), files::sync_dir)?;
    Ok(inspection)
}

fn append(
    log: &mut SegmentLog,
    batch: &mut Vec<Vec<u8>>,
    payload: &[u8],
) -> Result<(), SegmentError> {
    batch.push(payload.to_vec());
    if batch.len() >= BATCH {
        log.append_batch(batch)?;
        batch.clear();
    }
    Ok(())
}

/// Like [`inspect`], and calls `each` for every intact record, in order.
///
/// # Errors
/// As [`inspect`], or the error of `each`.
pub fn read_intact(
    dir: &Path,
    mut each: impl FnMut(u64, &[u8]) -> Result<(), SegmentError>,
) -> Result<Inspection, SegmentError> {
    let paths = scan::list(dir)?;
    // Read the range of records noted at the last clean close, if any; all of them must exist.
    let closed = closed::read(dir)?.unwrap_or(Closed { first: u64::MAX, next: 0 });
    let mut found = Inspection { segments: paths.len(), ..Inspection::default() };
    let mut expected = paths.first_key_value().map_or(closed.next, |(base, _)| *base);
    if closed.first < expected {
        let (first, lost) = (closed.first, expected - closed.first);
        found.damage.push(Damage { file: dir.to_owned(), offset: 0, first, lost });
    }
    let last = paths.last_key_value().map_or(0, |(base, _)| *base);
    // Start of the current corrupt region. The next intact record shows how many records were lost.
    let mut bad: Option<(PathBuf, u64)> = None;
    for (base, path) in paths {
        let bytes = fs::read(&path).map_err(io_error("read", &path))?;
        let mut at = HEADER_BYTES as usize;
        if base > expected {
            let (file, offset) = bad.take().unwrap_or_else(|| (path.clone(), 0));
            found.damage.push(Damage { file, offset, first: expected, lost: base - expected });
            expected = base;
        }
        if !has_header(&bytes, base, &path)? {
            found.damage.push(Damage { file: path.clone(), offset: 0, first: base, lost: 0 });
        }
        while let Some(rest) = bytes.get(at..).filter(|rest| rest.iter().any(|byte| *byte != 0)) {
            match record::decode(rest, u32::MAX) {
                Some(record) if record.sequence >= expected => {
                    if record.sequence > expected {
                        let (file, offset) =
                            bad.take().unwrap_or_else(|| (path.clone(), at as u64));
                        let lost = record.sequence - expected;
                        found.damage.push(Damage { file, offset, first: expected, lost });
                    }
                    each(record.sequence, record.payload)?;
                    found.records += 1;
                    expected = record.sequence + 1;
                    at += record.bytes();
                }
                _ => {
                    let after = scan::sound_records_after(rest, expected, u32::MAX);
                    if base == last && !after.proves_synced && expected >= closed.next {
                        found.torn_bytes = rest.len() as u64;
                        break;
                    }
                    bad.get_or_insert((path.clone(), at as u64));
                    match after.first_at {
                        Some(next) => at += next,
                        None => break,
                    }
                }
            }
        }
        if base == last && expected < closed.next {
            let (file, offset) = bad.take().unwrap_or_else(|| (path.clone(), at as u64));
            let lost = closed.next - expected;
            found.damage.push(Damage { file, offset, first: expected, lost });
        }
    }
    Ok(Inspection { next: expected, ..found })
}

/// Whether a segment file begins with the intact header for `base`.
fn has_header(bytes: &[u8], base: u64, path: &Path) -> Result<bool, SegmentError> {
    match bytes.get(..HEADER_BYTES as usize).map(record::decode_header) {
        Some(Err(record::BadHeader::Version(version))) => {
            Err(SegmentError::Version { file: path.to_owned(), version, expected: record::VERSION })
        }
        header => Ok(matches!(header, Some(Ok(found)) if found == base)),
    }
}
