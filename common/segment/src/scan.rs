//! Scans the segments when a log is opened, and distinguishes a torn tail from damage.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    SegmentError, SegmentOptions, Verify,
    closed::{self, Closed},
    fault::Faults,
    files::{self, Extent, io_error},
    index::{Index, Segment},
    offsets::Offsets,
    record::{self, BadHeader, HEADER_BYTES, RECORD_HEAD_BYTES},
};

/// A file is scanned in parts of this size, so that a small node can open a large one.
const SCAN_BYTES: usize = 256 << 10;

/// Result of the scan done when a log is opened.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct OpenReport {
    pub segments: usize,
    /// Number of records in the segments that were scanned.
    pub records: u64,
    /// The torn tail that a crash during a write left behind, if any. It has been truncated.
    pub torn: Option<TornTail>,
}

/// An incomplete write that a crash left at the end of the newest segment. It was never synced, so
/// truncating it breaks no durability guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    pub file: PathBuf,
    pub offset: u64,
    /// Number of bytes truncated.
    pub bytes: u64,
    /// Number of intact records after the torn record that were truncated with it.
    pub sound_records: u64,
}

/// Name of the segment whose first record is `base`.
pub(crate) fn segment_path(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{base:020}.seg"))
}

/// Opens the segments in `dir`, or creates the first segment if there is none. If the log was
/// closed cleanly, all records in the range `closed` must exist.
pub(crate) fn open(
    dir: &Path,
    options: &SegmentOptions,
    closed: Option<Closed>,
    faults: &dyn Faults,
) -> Result<(Index, OpenReport), SegmentError> {
    let mut report = OpenReport::default();
    let mut segments: Vec<Segment> = Vec::new();
    let paths = list(dir)?;
    let last = paths.len().saturating_sub(1);
    for (at, (base, path)) in paths.into_iter().enumerate() {
        let newest = at == last;
        let mut segment = open_file(base, path)?;
        if newest || options.verify == Verify::All {
            let found = read_through(&segment, options.record_bytes_max, newest)?;
            if newest && let Some(closed) = closed {
                check_end(&segment, &found, closed)?;
            }
            if let Some(torn) = found.torn {
                cut(&segment, &torn, faults)?;
                report.torn = Some(torn);
            }
            report.records += found.offsets.count();
            segment.offsets = Some(found.offsets);
            segment.end = found.end;
        }
        if let Some(before) = segments.last() {
            check_contiguous(before, &segment)?;
        }
        segments.push(segment);
    }
    if let Some(closed) = closed {
        check_begin(dir, segments.first(), closed)?;
    }
    if segments.is_empty() {
        let base = options.first_sequence;
        let path = segment_path(dir, base);
        let file = files::create_durably(&path, &record::encode_header(base), faults)?;
        segments.push(Segment::empty(base, path, file.into()));
    }
    report.segments = segments.len();
    let first = segments.first().map_or(0, |segment| segment.base);
    let next = segments
        .last()
        .map_or(0, |newest| newest.base + newest.offsets.as_ref().map_or(0, Offsets::count));
    Ok((Index { segments, first, next, removals: 0 }, report))
}

/// The segment files of `dir` by base sequence. Temporary files of an earlier run are removed.
pub(crate) fn list(dir: &Path) -> Result<BTreeMap<u64, PathBuf>, SegmentError> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
        let path = entry.map_err(io_error("list", dir))?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name == closed::NAME {
            continue;
        } else if name.ends_with(".seg.tmp") {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        } else if let Some(base) = name.strip_suffix(".seg").and_then(|base| base.parse().ok()) {
            found.insert(base, path);
        }
    }
    Ok(found)
}

fn open_file(base: u64, path: PathBuf) -> Result<Segment, SegmentError> {
    let file = files::open_segment(&path)?;
    let mut header = [0; HEADER_BYTES as usize];
    let damaged =
        |detail| SegmentError::Damaged { file: path.clone(), offset: 0, sequence: base, detail };
    let end = file.metadata().map_err(io_error("stat", &path))?.len();
    if end < HEADER_BYTES {
        return Err(damaged("the header is cut off"));
    }
    file.read_exact_at(&mut header, 0).map_err(io_error("read", &path))?;
    match record::decode_header(&header) {
        Ok(found) if found == base => {
            Ok(Segment { base, path: path.into(), file: Arc::new(file), offsets: None, end })
        }
        Ok(_) => Err(damaged("the file name does not match the header")),
        Err(BadHeader::NotASegment) => Err(damaged("this is not a segment file")),
        Err(BadHeader::Checksum) => Err(damaged("the header fails its checksum")),
        Err(BadHeader::Version(version)) => {
            Err(SegmentError::Version { file: path, version, expected: record::VERSION })
        }
    }
}

/// Checks that the newest segment still has the last record that the log had at its clean close.
fn check_end(newest: &Segment, found: &Contents, closed: Closed) -> Result<(), SegmentError> {
    let next = newest.base + found.offsets.count();
    if next >= closed.next {
        return Ok(());
    }
    Err(SegmentError::Damaged {
        file: newest.path.to_path_buf(),
        offset: found.end,
        sequence: next,
        detail: match found.torn {
            Some(_) => "a record that was synced fails its checksum",
            None => "the records from here on are missing",
        },
    })
}

/// Checks that the oldest segment that the log had at its clean close still exists.
fn check_begin(dir: &Path, oldest: Option<&Segment>, closed: Closed) -> Result<(), SegmentError> {
    let begins = oldest.map_or(closed.next, |segment| segment.base);
    if begins <= closed.first {
        return Ok(());
    }
    Err(SegmentError::Gap {
        file: segment_path(dir, begins),
        missing_from: closed.first,
        missing_to: begins,
    })
}

/// Result of scanning one segment.
pub(crate) struct Contents {
    pub(crate) offsets: Offsets,
    pub(crate) end: u64,
    torn: Option<TornTail>,
}

/// Checks every record of `segment`. Only the newest segment may end in a torn tail.
pub(crate) fn read_through(
    segment: &Segment,
    record_bytes_max: u32,
    newest: bool,
) -> Result<Contents, SegmentError> {
    let length = segment.file.metadata().map_err(io_error("stat", &segment.path))?.len();
    let (offsets, end) = read_intact(segment, length, record_bytes_max)?;
    let (rest, sequence) =
        (read(segment, end, usize::MAX, length)?, segment.base + offsets.count());
    if rest.iter().all(|byte| *byte == 0) {
        return Ok(Contents { offsets, end, torn: None });
    }
    let (file, after) =
        (segment.path.to_path_buf(), sound_records_after(&rest, sequence, record_bytes_max));
    if !newest || after.proves_synced {
        let detail = "a record that was synced fails its checksum";
        return Err(SegmentError::Damaged { file, offset: end, sequence, detail });
    }
    let torn = TornTail { file, offset: end, bytes: rest.len() as u64, sound_records: after.count };
    Ok(Contents { offsets, end, torn: Some(torn) })
}

/// Indexes the intact records at the start of a file of this `length`, and returns where they end.
fn read_intact(
    segment: &Segment,
    length: u64,
    record_bytes_max: u32,
) -> Result<(Offsets, u64), SegmentError> {
    let (mut offsets, mut end, mut wanted) = (Offsets::default(), HEADER_BYTES, SCAN_BYTES);
    loop {
        let part = read(segment, end, wanted, length)?;
        let mut rest = &part[..];
        while let Some(record) = record::decode(rest, record_bytes_max)
            && record.sequence == segment.base + offsets.count()
        {
            check_offset(segment, end)?;
            offsets.push(end..end + record.bytes() as u64);
            end += record.bytes() as u64;
            rest = rest.get(record.bytes()..).unwrap_or_default();
        }
        let next = record::peek_bytes(rest).unwrap_or(RECORD_HEAD_BYTES);
        let is_cut = next > rest.len() && next <= RECORD_HEAD_BYTES + record_bytes_max as usize;
        if !is_cut || part.len() < wanted {
            return Ok((offsets, end));
        }
        wanted = next.max(SCAN_BYTES);
    }
}

/// Summary of the intact records that follow a corrupt record.
#[derive(Default)]
pub(crate) struct RecordsAfter {
    count: u64,
    /// Offset of the first intact record, relative to the corrupt record.
    pub(crate) first_at: Option<usize>,
    /// Whether a later record shows that the corrupt record had already been synced.
    pub(crate) proves_synced: bool,
}

pub(crate) fn sound_records_after(rest: &[u8], bad: u64, record_bytes_max: u32) -> RecordsAfter {
    let mut after = RecordsAfter::default();
    let mut at = 0;
    let highest = bad.saturating_add((rest.len() / RECORD_HEAD_BYTES) as u64 + 1);
    while let Some(candidate) = rest.get(at..) {
        let Some(sequence) = record::peek_sequence(candidate) else { break };
        // Skip offsets without a plausible sequence number, because verifying a checksum at every
        // offset would take minutes.
        if sequence <= bad || sequence > highest {
            at += 1;
            continue;
        }
        match record::decode(candidate, record_bytes_max) {
            Some(record) => {
                after.count += 1;
                after.first_at.get_or_insert(at);
                after.proves_synced |= sequence.saturating_sub(u64::from(record.unsynced)) > bad;
                at += record.bytes();
            }
            None => at += 1,
        }
    }
    after
}

/// Reads up to `bytes` at `offset` from a file of this `length`.
fn read(
    segment: &Segment,
    offset: u64,
    bytes: usize,
    length: u64,
) -> Result<Vec<u8>, SegmentError> {
    let left = usize::try_from(length.saturating_sub(offset)).unwrap_or(usize::MAX);
    let mut part = vec![0; bytes.min(left)];
    segment.file.read_exact_at(&mut part, offset).map_err(io_error("read", &segment.path))?;
    Ok(part)
}

fn check_offset(segment: &Segment, offset: u64) -> Result<(), SegmentError> {
    u32::try_from(offset).map(drop).map_err(|_| SegmentError::Damaged {
        file: segment.path.to_path_buf(),
        offset,
        sequence: segment.base,
        detail: "the file is longer than a segment can be",
    })
}

fn cut(segment: &Segment, torn: &TornTail, faults: &dyn Faults) -> Result<(), SegmentError> {
    files::shorten(&segment.file, &segment.path, torn.offset, faults)
        .map_err(io_error("cut the torn tail of", &segment.path))?;
    files::sync(&segment.file, &segment.path, faults, Extent::All)
        .map_err(io_error("sync", &segment.path))?;
    tracing::warn!(
        file = %torn.file.display(),
        offset = torn.offset,
        bytes = torn.bytes,
        sound_records = torn.sound_records,
        "torn tail cut off; it had not been synced"
    );
    Ok(())
}

/// Checks that segment `after` starts where `before` ends. Passes if `before` has not been scanned.
pub(crate) fn check_contiguous(before: &Segment, after: &Segment) -> Result<(), SegmentError> {
    let Some(offsets) = &before.offsets else { return Ok(()) };
    let next = before.base + offsets.count();
    if next < after.base {
        return Err(SegmentError::Gap {
            file: after.path.to_path_buf(),
            missing_from: next,
            missing_to: after.base,
        });
    }
    if next > after.base {
        return Err(SegmentError::Damaged {
            file: after.path.to_path_buf(),
            offset: 0,
            sequence: after.base,
            detail: "it overlaps the previous segment",
        });
    }
    Ok(())
}
