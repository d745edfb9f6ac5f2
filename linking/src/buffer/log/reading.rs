//! Reads queued messages, and remembers read errors.

use std::time::{Duration, Instant};

use bytes::Bytes;
use spanmq_segment::SegmentError;

use super::super::record::Buffered;
use super::Log;

/// A log counts as unreadable for this long after a read error. Failed reads are repeated sooner.
const UNREADABLE_FOR: Duration = Duration::from_secs(3);

impl Log {
    /// Reads an entry's record from the memory cache or from disk.
    pub(super) fn read(&self, entry: &Buffered) -> Result<Option<Bytes>, SegmentError> {
        match (&entry.bytes, self.spool.as_ref().zip(entry.record)) {
            (None, Some((spool, record))) => Ok(spool.read(record)?.map(Bytes::from)),
            (bytes, _) => Ok(bytes.clone()),
        }
    }

    /// The message of an entry, without its header. Logs an error if it cannot be read. `None` does
    /// not mean that the message is lost.
    pub(in crate::buffer) fn payload(&self, entry: &Buffered) -> Option<Bytes> {
        let record = self.read(entry).inspect_err(|error| self.log_read_error(error));
        Some(entry.head.payload(record.ok()??))
    }

    /// The queued message with this sequence number. `None` if its record is damaged or gone.
    ///
    /// # Errors
    /// The read has failed, and may work later.
    pub(in crate::buffer) fn read_to_send(
        &mut self,
        sequence: u64,
    ) -> Result<Option<Bytes>, SegmentError> {
        let Some(entry) = self.queue.get(sequence) else { return Ok(None) };
        let (head, record) = (entry.head, self.read(entry));
        match record.inspect_err(|error| self.note_read_error(error)) {
            Err(error) if error.is_damage() => Ok(None),
            record => Ok(record?.map(|it| head.payload(it))),
        }
    }

    /// Notes an error of a read for sending. Only the first of a series is logged.
    pub(super) fn note_read_error(&mut self, error: &SegmentError) {
        self.log_read_error(error);
        self.read_failed_at = Some(Instant::now());
    }

    pub(in crate::buffer) fn is_unreadable(&self) -> bool {
        self.read_failed_at.is_some_and(|at| at.elapsed() < UNREADABLE_FOR)
    }

    fn log_read_error(&self, error: &SegmentError) {
        if !self.is_unreadable() {
            tracing::error!(error = error as &dyn std::error::Error, "link buffer cannot be read");
        }
    }
}
