//! Reads records concurrently with the writer.

use std::{fs::File, ops::Range, os::unix::fs::FileExt, path::Path, sync::Arc};

use crate::{
    SegmentError,
    fault::Faults,
    files::io_error,
    index::{Segment, SharedIndex, changed},
    offsets::Block,
    record, scan,
};

/// Read-ahead size of the [`Records`] iterator.
const READ_AHEAD_BYTES: u64 = 256 << 10;

/// Reads the records of a log. Cheap to clone; waits neither for writes nor for syncs.
#[derive(Clone)]
pub struct SegmentReader {
    pub(crate) index: SharedIndex,
    pub(crate) faults: Arc<dyn Faults>,
    pub(crate) record_bytes_max: u32,
}

/// Location of the blocks with consecutive records in one segment file.
struct Run {
    file: Arc<File>,
    path: Arc<Path>,
    sequences: Range<u64>,
    /// The number of records in the first block that precede them.
    skipped: u64,
    bytes: Range<u64>,
    removals: u64,
}

impl SegmentReader {
    /// Sequence of the oldest record that is kept.
    pub fn first(&self) -> u64 {
        self.index.lock().first
    }

    /// Sequence that the next record will get.
    pub fn next(&self) -> u64 {
        self.index.lock().next
    }

    /// Size of the records and headers in all files, including purged records whose file remains.
    pub fn file_bytes(&self) -> u64 {
        self.index.lock().segments.iter().map(|segment| segment.end).sum()
    }

    /// Size of the records `from..to`, to within a few kilobytes. A file that has not been scanned yet
    /// counts whole or not at all.
    pub fn bytes_between(&self, from: u64, to: u64) -> u64 {
        let index = self.index.lock();
        let offset = |segment: &Segment, sequence: u64| match segment.blocks_from(sequence).next() {
            Some(Block { records, bytes }) => {
                let before = sequence - segment.base - records.start;
                bytes.start + (bytes.end - bytes.start) * before / (records.end - records.start)
            }
            None if sequence <= segment.base => record::HEADER_BYTES,
            None => segment.end,
        };
        index.segments.iter().map(|it| offset(it, to).saturating_sub(offset(it, from))).sum()
    }

    /// The record `sequence`, or `None` when it is purged or not yet written.
    ///
    /// # Errors
    /// [`SegmentError::Damaged`] and [`SegmentError::Io`]: the record exists but cannot be read. A
    /// caller that has acknowledged the record as durable should stop.
    pub fn read(&self, sequence: u64) -> Result<Option<Vec<u8>>, SegmentError> {
        Ok(self.read_range(sequence, sequence.saturating_add(1), 0)?.pop())
    }

    /// Reads records `from..to`, limited to one segment and to `bytes_max`. Returns at least one
    /// record if `from` exists.
    ///
    /// # Errors
    /// As [`SegmentReader::read`].
    pub fn read_range(
        &self,
        from: u64,
        to: u64,
        bytes_max: u64,
    ) -> Result<Vec<Vec<u8>>, SegmentError> {
        loop {
            let Some(run) = self.locate(from, to, bytes_max)? else { return Ok(Vec::new()) };
            match self.read_run(&run, bytes_max) {
                Ok(records) => return Ok(records),
                // Retry if records were removed from the log during the read, because the error
                // then does not indicate damage.
                Err(_) if self.index.lock().removals != run.removals => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Iterates over the records from `sequence` on, including records appended during the
    /// iteration. Starts at the oldest record if `sequence` is purged.
    pub fn iter_from(&self, sequence: u64) -> Records {
        Records { reader: self.clone(), next: sequence, ahead: Vec::new().into_iter() }
    }

    fn locate(&self, from: u64, to: u64, bytes_max: u64) -> Result<Option<Run>, SegmentError> {
        let unread = {
            let index = self.index.lock();
            let Some(position) = index.position(from) else { return Ok(None) };
            let Some(segment) = index.segments.get(position) else { return Ok(None) };
            if segment.offsets.is_some() {
                return Ok(run(segment, from, to.min(index.next), bytes_max, index.removals));
            }
            (segment.clone(), index.segments.get(position + 1).cloned())
        };
        self.read_through(unread.0, unread.1)?;
        self.locate(from, to, bytes_max)
    }

    /// The offset at which the newest file would end without record `sequence` and the later ones.
    pub(crate) fn end_before(&self, sequence: u64) -> Result<u64, SegmentError> {
        loop {
            let (segment, after) = {
                let index = self.index.lock();
                let at = index.segments.partition_point(|it| it.base < sequence).max(1) - 1;
                (index.segments.get(at).cloned(), index.segments.get(at + 1).cloned())
            };
            let Some(segment) = segment else { return Ok(record::HEADER_BYTES) };
            if segment.offsets.is_some() {
                return Ok(segment.offset_of(sequence.max(segment.base))?.unwrap_or(segment.end));
            }
            self.read_through(segment, after)?;
        }
    }

    /// Scans and indexes a sealed segment that was skipped when the log was opened.
    fn read_through(
        &self,
        mut unread: Segment,
        after: Option<Segment>,
    ) -> Result<(), SegmentError> {
        let contents = scan::read_through(&unread, self.record_bytes_max, false)?;
        unread.offsets = Some(contents.offsets);
        unread.end = contents.end;
        if let Some(after) = after {
            scan::check_contiguous(&unread, &after)?;
        }
        let mut index = self.index.lock();
        if let Some(known) =
            index.segments.iter_mut().find(|known| Arc::ptr_eq(&known.file, &unread.file))
        {
            *known = unread;
        }
        Ok(())
    }

    fn read_run(&self, run: &Run, bytes_max: u64) -> Result<Vec<Vec<u8>>, SegmentError> {
        if let Some(error) = self.faults.on_read(&run.path) {
            return Err(io_error("read", &run.path)(error));
        }
        let mut bytes = vec![0; (run.bytes.end - run.bytes.start) as usize];
        run.file.read_exact_at(&mut bytes, run.bytes.start).map_err(io_error("read", &run.path))?;
        let damaged =
            |at: usize, sequence| changed(&run.path, run.bytes.start + at as u64, sequence);
        let begin = record::skip(&bytes, run.skipped);
        let begin = begin.ok_or_else(|| damaged(0, run.sequences.start))?;
        let (mut records, mut at) = (Vec::new(), begin);
        for sequence in run.sequences.clone() {
            let rest = bytes.get(at..).unwrap_or_default();
            let end = at + record::peek_bytes(rest).unwrap_or(0);
            if at > begin && (end - begin) as u64 > bytes_max {
                break;
            }
            let record = record::decode(rest, self.record_bytes_max);
            let record = record.filter(|record| record.sequence == sequence);
            records.push(record.ok_or_else(|| damaged(at, sequence))?.payload.into());
            at = end;
        }
        Ok(records)
    }
}

fn run(segment: &Segment, from: u64, to: u64, bytes_max: u64, removals: u64) -> Option<Run> {
    let mut blocks = segment.blocks_from(from);
    let first = blocks.next()?;
    let is_wanted = |block: &Block| {
        let is_small = block.records.end - block.records.start > 1;
        let needed = if is_small { block.bytes.start } else { block.bytes.end };
        segment.base + block.records.start < to && needed - first.bytes.end < bytes_max
    };
    let last = blocks.take_while(is_wanted).last().unwrap_or_else(|| first.clone());
    Some(Run {
        file: segment.file.clone(),
        path: segment.path.clone(),
        sequences: from..(segment.base + last.records.end).min(to.max(from + 1)),
        skipped: from - segment.base - first.records.start,
        bytes: first.bytes.start..last.bytes.end,
        removals,
    })
}

/// Iterator over records with their sequences; ends after the newest record or the first error.
pub struct Records {
    reader: SegmentReader,
    next: u64,
    ahead: std::vec::IntoIter<Vec<u8>>,
}

impl Iterator for Records {
    type Item = Result<(u64, Vec<u8>), SegmentError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ahead.as_slice().is_empty() {
            self.next = self.next.max(self.reader.first());
            match self.reader.read_range(self.next, u64::MAX, READ_AHEAD_BYTES) {
                Ok(records) => self.ahead = records.into_iter(),
                Err(error) => {
                    self.next = u64::MAX;
                    return Some(Err(error));
                }
            }
        }
        let payload = self.ahead.next()?;
        let sequence = self.next;
        self.next += 1;
        Some(Ok((sequence, payload)))
    }
}
