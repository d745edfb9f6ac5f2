//! The writer of a log.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    OpenReport, Records, SegmentError, SegmentOptions, SegmentReader,
    background::Unsynced,
    closed::{self, Closed},
    fault::{self, Faults},
    files::{self, Extent, io_error},
    index::{Segment, SharedIndex},
    record::{self, HEADER_BYTES, RECORD_HEAD_BYTES},
    scan,
};

/// Maximum size of a batch. Offsets are stored in 32 bits, and the first batch of a segment may
/// exceed the segment size.
const BATCH_BYTES_MAX: u64 = 1 << 30;

/// Writes the records of one directory. There is one writer per directory.
#[derive(derive_more::Debug)]
#[debug("SegmentLog({dir:?}, {}..{}, synced {synced}, {stopped:?})", self.first(), self.next())]
pub struct SegmentLog {
    dir: PathBuf,
    options: SegmentOptions,
    faults: Arc<dyn Faults>,
    index: SharedIndex,
    /// Records before this sequence number are durable.
    synced: u64,
    pub(crate) unsynced: Arc<Unsynced>,
    /// Length of the newest segment file, including preallocated space.
    allocated: u64,
    /// Whether the marker file that records a clean close of this log exists on disk.
    closed: bool,
    /// Whether the log has no file, because the disk was full at the last reset. The only segment
    /// of the index is then an empty placeholder.
    lacks_file: bool,
    /// The error that stopped the log. Set when a failure leaves the file content unknown.
    stopped: Option<String>,
    buffer: Vec<u8>,
}

impl SegmentLog {
    /// The buffer of a larger batch is freed after its write.
    const KEPT_BUFFER_BYTES: u64 = 2 << 20;

    /// Opens the log in `dir`, creating both if needed.
    ///
    /// # Errors
    /// [`SegmentError::Damaged`], [`SegmentError::Gap`], [`SegmentError::Version`] when the files
    /// cannot be trusted; they are then left untouched.
    pub fn open(dir: &Path, options: SegmentOptions) -> Result<(Self, OpenReport), SegmentError> {
        Self::open_with(dir, options, fault::default_faults())
    }

    /// Like [`SegmentLog::open`], with `faults` as the fault injector.
    ///
    /// # Errors
    /// As [`SegmentLog::open`].
    pub fn open_with(
        dir: &Path,
        options: SegmentOptions,
        faults: Arc<dyn Faults>,
    ) -> Result<(Self, OpenReport), SegmentError> {
        files::create_private_dir(dir)?;
        let closed = closed::read(dir)?;
        let (index, report) = scan::open(dir, &options, closed, &*faults)?;
        let allocated = index.newest().file.metadata();
        let allocated = allocated.map_err(io_error("stat", &index.newest().path))?.len();
        let (synced, index) = (index.next, SharedIndex::new(index));
        let record_bytes_max = options.record_bytes_max;
        let reader =
            SegmentReader { index: index.clone(), faults: faults.clone(), record_bytes_max };
        let mut log = Self {
            dir: dir.to_owned(),
            options,
            unsynced: Unsynced::new(reader),
            faults,
            index,
            synced,
            allocated,
            closed: closed.is_some(),
            lacks_file: false,
            stopped: None,
            buffer: Vec::new(),
        };
        // Sync the existing records, which may be only in the page cache: the headers of new
        // records will claim that they are durable.
        log.sync()?;
        Ok((log, report))
    }

    /// Sequence number of the oldest retained record. After a reopen this is the first record of
    /// the oldest file, so a caller that needs the exact purge position must store it itself.
    pub fn first(&self) -> u64 {
        self.index.lock().first
    }

    /// Sequence that the next record will get.
    pub fn next(&self) -> u64 {
        self.index.lock().next
    }

    /// Records before this sequence survive a power loss.
    #[cfg(test)]
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// Total size of the segment files, including preallocated space.
    pub fn bytes_on_disk(&self) -> u64 {
        let index = self.index.lock();
        let sealed = index.segments.len().saturating_sub(1);
        index.segments.iter().take(sealed).map(|segment| segment.end).sum::<u64>() + self.allocated
    }

    /// Size of the file that records are appended to.
    pub fn newest_bytes(&self) -> u64 {
        self.allocated
    }

    /// Starts a new file, so that all existing records can be deleted with theirs. Does nothing if
    /// the newest file is empty.
    ///
    /// # Errors
    /// [`SegmentError::Io`]: records are still appended to the old file.
    pub fn seal(&mut self) -> Result<(), SegmentError> {
        self.check_running()?;
        if self.index.lock().newest().end == HEADER_BYTES {
            return Ok(());
        }
        self.reopen()?;
        self.roll()
    }

    /// Changes [`SegmentOptions::segment_bytes`], from the next append on.
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        self.options.segment_bytes = bytes;
    }

    /// A reader for other threads.
    pub fn reader(&self) -> SegmentReader {
        self.unsynced.reader.clone()
    }

    /// As [`SegmentReader::read`].
    ///
    /// # Errors
    /// As [`SegmentReader::read`].
    pub fn read(&self, sequence: u64) -> Result<Option<Vec<u8>>, SegmentError> {
        self.reader().read(sequence)
    }

    /// As [`SegmentReader::iter_from`].
    pub fn iter_from(&self, sequence: u64) -> Records {
        self.reader().iter_from(sequence)
    }

    /// Appends one record and returns its sequence.
    ///
    /// # Errors
    /// As [`SegmentLog::append_batch`].
    pub fn append(&mut self, payload: &[u8]) -> Result<u64, SegmentError> {
        self.append_batch(&[payload])
    }

    /// Appends records with one `write(2)` and returns the sequence number of the first. They
    /// survive a process crash immediately, and a power loss only after [`SegmentLog::sync`].
    ///
    /// # Errors
    /// [`SegmentError::TooLarge`], [`SegmentError::Io`] (see [`SegmentError::is_no_space`]): no
    /// record of the batch is in the log.
    pub fn append_batch<P: AsRef<[u8]>>(&mut self, payloads: &[P]) -> Result<u64, SegmentError> {
        self.check_running()?;
        if payloads.is_empty() {
            return Ok(self.next());
        }
        let bytes = self.batch_bytes(payloads)?;
        self.unsynced.rewrite()?;
        self.reopen()?;
        self.create_missing_file()?;
        let mut end = self.index.lock().newest().end;
        if end > HEADER_BYTES && end + bytes > self.options.segment_bytes {
            self.roll()?;
            end = HEADER_BYTES;
        }
        let from = self.next();
        self.encode(from, payloads, bytes);
        let written = self.write(end);
        if bytes > Self::KEPT_BUFFER_BYTES {
            self.buffer = Vec::new();
        }
        written?;
        let mut index = self.index.lock();
        let newest = index.newest_mut();
        newest.end = end + bytes;
        let offsets = newest.offsets.as_mut().expect("the newest segment was read through");
        for payload in payloads {
            let begin = end;
            end += (RECORD_HEAD_BYTES + payload.as_ref().len()) as u64;
            offsets.push(begin..end);
        }
        index.next = from + payloads.len() as u64;
        if self.options.syncs_in_background {
            self.unsynced.on_appended();
        }
        Ok(from)
    }

    /// Makes all records durable.
    ///
    /// # Errors
    /// [`SegmentError::Io`]: records written since the last sync may be lost, and a retried sync
    /// would not reveal that, so the log rejects writes until it is reopened. After a lack of space,
    /// it rejects them only until it can write those records again.
    pub fn sync(&mut self) -> Result<(), SegmentError> {
        self.check_running()?;
        self.unsynced.rewrite()?;
        let (file, path, end) = self.index.newest_file();
        files::sync(&file, &path, &*self.faults, Extent::Data)
            .map_err(|source| self.on_failed_sync(io_error("sync", &path)(source)))?;
        self.faults.on_synced(&path, end);
        self.synced = self.next();
        self.unsynced.on_synced(self.synced);
        Ok(())
    }

    /// Like [`SegmentLog::sync`], but removes the records from `first` on if it fails.
    ///
    /// # Errors
    /// As [`SegmentLog::sync`].
    pub fn sync_or_undo(&mut self, first: u64) -> Result<(), SegmentError> {
        // A failure to sync the removal is the same error.
        self.sync().inspect_err(|_| drop(self.truncate_from(first)))
    }

    /// Syncs all records and writes the close marker, so that the next open treats any missing
    /// record as damage instead of a torn tail. The log remains usable afterwards.
    ///
    /// # Errors
    /// [`SegmentError::Io`]; the next open then truncates a torn tail, as after a crash.
    pub fn close(&mut self) -> Result<(), SegmentError> {
        if !self.closed {
            self.create_missing_file()?;
            self.sync()?;
            let first = self.index.lock().segments.first().map_or(0, |segment| segment.base);
            closed::write(&self.dir, Closed { first, next: self.next() }, &*self.faults)?;
            self.closed = true;
        }
        Ok(())
    }

    /// Removes the marker file that records a clean close, if any. Must be called before the
    /// segment files are modified.
    fn reopen(&mut self) -> Result<(), SegmentError> {
        if self.closed {
            closed::remove(&self.dir)?;
            self.closed = false;
        }
        Ok(())
    }

    fn create_missing_file(&mut self) -> Result<(), SegmentError> {
        if self.lacks_file {
            let segment = self.create(self.next())?;
            self.index.lock().segments = vec![segment];
            self.lacks_file = false;
        }
        Ok(())
    }

    /// Removes record `sequence` and all after it, durably.
    ///
    /// # Errors
    /// [`SegmentError::Io`]: the log rejects writes until it is reopened.
    pub fn truncate_from(&mut self, sequence: u64) -> Result<(), SegmentError> {
        self.check_running()?;
        if sequence >= self.next() || self.lacks_file {
            return Ok(());
        }
        let end = self.reader().end_before(sequence)?;
        self.reopen()?;
        let dropped = self.unsynced.truncate(sequence, || self.index.lock().shorten(sequence, end));
        self.synced = self.synced.min(self.next());
        // Delete the newest segment first, so that a crash leaves no gap.
        for segment in dropped.iter().rev() {
            self.remove(segment)?;
        }
        let newest = self.index.lock().newest().clone();
        files::shorten(&newest.file, &newest.path, newest.end, &*self.faults)
            .map_err(|source| self.stop(io_error("shorten", &newest.path)(source)))?;
        self.allocated = newest.end;
        files::sync_dir(&self.dir).map_err(|error| self.stop(error))?;
        files::sync(&newest.file, &newest.path, &*self.faults, Extent::All)
            .map_err(|source| self.on_failed_sync(io_error("shorten", &newest.path)(source)))
    }

    /// Whether [`SegmentLog::purge_before`] would remove a file.
    pub fn frees_file(&self, sequence: u64) -> bool {
        self.index.lock().segments.get(1).is_some_and(|second| second.base <= sequence)
    }

    /// Purges the records before `sequence`, and deletes the files that hold only purged records.
    /// The newest file is always kept.
    ///
    /// # Errors
    /// [`SegmentError::Io`]: a file could not be deleted; the records still count as purged.
    pub fn purge_before(&mut self, sequence: u64) -> Result<(), SegmentError> {
        let dropped: Vec<Segment> = {
            let mut index = self.index.lock();
            index.first = index.first.max(sequence.min(index.next));
            index.removals += 1;
            let first = index.first;
            let keep = index.segments.partition_point(|segment| segment.base <= first);
            index.segments.drain(..keep.saturating_sub(1)).collect()
        };
        if dropped.is_empty() {
            return Ok(());
        }
        self.reopen()?;
        // Delete the oldest segment first, so that a crash leaves no gap.
        for segment in &dropped {
            fs::remove_file(&segment.path).map_err(io_error("remove", &segment.path))?;
        }
        files::sync_dir(&self.dir)
    }

    /// Removes all records; the next one gets sequence `first`. This works on a full disk too: the
    /// first append for which there is space then creates the new file.
    ///
    /// # Errors
    /// [`SegmentError::Io`]: the log rejects writes until it is reopened. Reopen it with
    /// `first_sequence` set to `first`, in case no segment file is left.
    pub fn reset(&mut self, first: u64) -> Result<(), SegmentError> {
        self.check_running()?;
        self.reopen()?;
        self.unsynced.forget_unstored();
        let (dropped, file) = {
            let mut index = self.index.lock();
            index.removals += 1;
            (index.first, index.next) = (first, first);
            let file = index.newest().file.clone();
            let path = scan::segment_path(&self.dir, first);
            let placeholder = Segment::empty(first, path, file.clone());
            (std::mem::replace(&mut index.segments, vec![placeholder]), file)
        };
        if !std::mem::replace(&mut self.lacks_file, true) {
            dropped.into_iter().try_for_each(|segment| self.remove(&segment))?;
            files::sync_dir(&self.dir).map_err(|error| self.stop(error))?;
            // A deleted file keeps its space while it is open, and the placeholder holds this one.
            file.set_len(0).map_err(|source| self.stop(io_error("shorten", &self.dir)(source)))?;
        }
        (self.synced, self.allocated) = (first, HEADER_BYTES);
        self.unsynced.on_synced(first);
        match self.create_missing_file() {
            Err(error) if !error.is_no_space() => Err(self.stop(error)),
            _ => self.check_running(),
        }
    }

    fn batch_bytes<P: AsRef<[u8]>>(&self, payloads: &[P]) -> Result<u64, SegmentError> {
        let mut bytes = 0;
        for payload in payloads {
            let payload_bytes = payload.as_ref().len() as u64;
            let limit = u64::from(self.options.record_bytes_max);
            if payload_bytes > limit {
                return Err(SegmentError::TooLarge { bytes: payload_bytes, limit });
            }
            bytes += payload_bytes + RECORD_HEAD_BYTES as u64;
        }
        if bytes > BATCH_BYTES_MAX {
            return Err(SegmentError::TooLarge { bytes, limit: BATCH_BYTES_MAX });
        }
        Ok(bytes)
    }

    fn encode<P: AsRef<[u8]>>(&mut self, from: u64, payloads: &[P], bytes: u64) {
        self.buffer.clear();
        self.buffer.reserve(bytes as usize);
        for (sequence, payload) in (from..).zip(payloads) {
            let unsynced = u32::try_from(sequence - self.synced).unwrap_or(u32::MAX);
            record::encode(sequence, unsynced, payload.as_ref(), &mut self.buffer);
        }
    }

    /// Writes the buffer at offset `end`. If the file has to grow, also preallocates zeros after
    /// it.
    fn write(&mut self, end: u64) -> Result<(), SegmentError> {
        let (file, path, _) = self.index.newest_file();
        let bytes = self.buffer.len();
        let needed = end + bytes as u64;
        let step = self.options.preallocate_bytes;
        let mut padded = needed;
        if step > 0 && needed > self.allocated {
            padded = needed.next_multiple_of(step).min(self.options.segment_bytes.max(needed));
            self.buffer.resize((padded - end) as usize, 0);
        }
        let mut written = files::write_at(&file, &path, &self.buffer, end, &*self.faults);
        self.buffer.truncate(bytes);
        if written.is_err() && padded > needed {
            // Retry without preallocation: a nearly full disk may still have space for the records.
            self.undo(&file, &path, end)?;
            padded = needed;
            written = files::write_at(&file, &path, &self.buffer, end, &*self.faults);
        }
        if let Err(source) = written {
            self.undo(&file, &path, end)?;
            return Err(io_error("write", &path)(source));
        }
        self.allocated = self.allocated.max(padded);
        Ok(())
    }

    /// Rolls back a partially written batch by truncating the file to `end`.
    fn undo(&mut self, file: &fs::File, path: &Path, end: u64) -> Result<(), SegmentError> {
        files::shorten(file, path, end, &*self.faults)
            .map_err(|source| self.stop(io_error("undo a failed write to", path)(source)))?;
        self.allocated = end;
        Ok(())
    }

    /// Seals the newest segment and starts a new one.
    fn roll(&mut self) -> Result<(), SegmentError> {
        let newest = self.index.lock().newest().clone();
        if self.allocated > newest.end {
            files::shorten(&newest.file, &newest.path, newest.end, &*self.faults)
                .map_err(io_error("shorten", &newest.path))?;
            self.allocated = newest.end;
        }
        self.sync()?;
        let segment = self.create(self.next())?;
        self.index.lock().segments.push(segment);
        self.allocated = HEADER_BYTES;
        Ok(())
    }

    fn create(&mut self, base: u64) -> Result<Segment, SegmentError> {
        let path = scan::segment_path(&self.dir, base);
        match files::create_durably(&path, &record::encode_header(base), &*self.faults) {
            Ok(file) => Ok(Segment::empty(base, path, Arc::new(file))),
            // Remove the half-created file, because an empty segment left behind would overlap with
            // the records appended next. If that fails too, stop the log.
            Err(error) => match fs::remove_file(&path) {
                Err(left) if left.kind() != io::ErrorKind::NotFound => Err(self.stop(error)),
                _ => Err(error),
            },
        }
    }

    fn remove(&mut self, segment: &Segment) -> Result<(), SegmentError> {
        fs::remove_file(&segment.path)
            .map_err(|source| self.stop(io_error("remove", &segment.path)(source)))
    }

    fn check_running(&self) -> Result<(), SegmentError> {
        match self.stopped.as_ref().or(self.unsynced.failure()) {
            None => Ok(()),
            Some(cause) => {
                Err(SegmentError::Stopped { dir: self.dir.clone(), cause: cause.clone() })
            }
        }
    }

    fn on_failed_sync(&mut self, error: SegmentError) -> SegmentError {
        if !error.is_no_space() {
            return self.stop(error);
        }
        self.unsynced.on_no_space();
        error
    }

    fn stop(&mut self, error: SegmentError) -> SegmentError {
        self.stopped = Some(error.to_string());
        error
    }
}
