//! The journal's interface to replication. It passes the files between mirror and broker, sends
//! each write to the mirrors, and holds back acknowledgements until the mirrors have confirmed it.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use spanmq_segment::{Room, SegmentError, SegmentLog, SegmentOptions, SegmentReader};
use spanmq_session::Limits;

use super::budget::FILE_BYTES;
use super::error::StoreError;
use super::rebuild::{Rebuild, Updates};
use super::records::Stored;
use super::recovery::{Recovery, SharedIndex};
use crate::mailbox::Recipient;
use crate::ports::Directory;

/// Size limit of a journal file. The primary normally starts a new one earlier.
const SEGMENT_BYTES: u64 = 2 * FILE_BYTES.1;
/// Maximum journal records that one call of `read_ahead` reads.
const READ_AHEAD: usize = 16_384;

/// The copies of a journal on other nodes. Called by its task, so methods must not block.
pub trait Mirrors: Send + Sync {
    /// Called with newly appended records, numbered from `from`.
    fn appended(&self, from: u64, records: Vec<&[u8]>);

    /// The oldest record that still has to be sent to a mirror.
    fn needed_from(&self) -> u64;

    /// Whether a mirror is in sync, and so could become the primary.
    fn can_take_over(&self) -> bool;
}

/// The journal of a home for one run of a broker. Without mirrors, acknowledgements are not
/// delayed.
#[derive(Default)]
pub struct HomeJournal {
    /// The journal files, while its task does not own them.
    pub(super) files: Mutex<Option<SegmentLog>>,
    pub(super) reader: OnceLock<SegmentReader>,
    recovery: Mutex<Recovery>,
    mirrors: OnceLock<Weak<dyn Mirrors>>,
    acks: Mutex<PendingAcks>,
    pub(super) index: SharedIndex,
    /// The best [`Room`] among the mirrors in sync, plus one; 0 without such mirrors.
    best_mirror: AtomicU8,
    has_tight_mirror: AtomicBool,
    pub(super) has_crowded_mirror: AtomicBool,
    pub(super) live_bytes: AtomicU64,
}

#[derive(Default)]
struct PendingAcks {
    confirmed: u64,
    /// Acknowledgements that wait until the mirrors have confirmed their journal write, each with
    /// the record number that follows the write. Bounded by the Receive Maximum of the waiting
    /// clients.
    waiting: VecDeque<(u64, Recipient<Stored>, Stored)>,
}

impl HomeJournal {
    /// Opens the files of a journal, or of a copy of one.
    ///
    /// # Errors
    /// [`SegmentError`] if the files cannot be created or are corrupt.
    pub fn open_files(dir: &Path) -> Result<SegmentLog, SegmentError> {
        let options = SegmentOptions { segment_bytes: SEGMENT_BYTES, ..Default::default() };
        let (log, report) = SegmentLog::open(dir, options)?;
        if let Some(torn) = &report.torn {
            tracing::warn!(bytes = torn.bytes, "truncated a torn write in the session journal");
        }
        Ok(log)
    }

    /// Whether a copy of a journal must start a new file with this record.
    #[must_use]
    pub fn starts_file(record: &[u8]) -> bool {
        record == super::record::FILE_START
    }

    /// Notes the best and the worst disk among the mirrors in sync, if there are any.
    pub fn set_mirror_disks(&self, range: Option<(Room, Room)>) {
        self.best_mirror.store(range.map_or(0, |(best, _)| best as u8 + 1), Ordering::Relaxed);
        let is_tight = range.is_some_and(|(_, worst)| worst >= Room::Tight);
        self.has_tight_mirror.store(is_tight, Ordering::Relaxed);
    }

    /// The disk of the mirror in sync that has the most free space.
    #[inline]
    pub fn best_mirror(&self) -> Option<Room> {
        self.best_mirror.load(Ordering::Relaxed).checked_sub(1).map(Room::from_number)
    }

    /// Notes whether backlogs have left a mirror no space for lazy cleaning.
    pub fn set_crowded_mirror(&self, is_crowded: bool) {
        self.has_crowded_mirror.store(is_crowded, Ordering::Relaxed);
    }

    /// The estimated size of the records that are still needed.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }

    /// The factor for the costs that mirrors do not report. With mirrors, a node has about three journals
    /// for each one that it writes itself.
    pub(super) fn copies(&self) -> u64 {
        if self.best_mirror().is_some() { 3 } else { 1 }
    }

    pub(super) fn has_tight_mirror(&self) -> bool {
        self.has_tight_mirror.load(Ordering::Relaxed)
    }

    /// Creates a read-only journal over a copy that a mirror is still writing.
    #[must_use]
    pub fn of(reader: SegmentReader) -> Self {
        Self { reader: reader.into(), ..Self::default() }
    }

    /// Passes the files from a stopped mirror to the broker that will write them.
    pub fn give_files(&self, log: SegmentLog) {
        *self.files.lock() = Some(log);
    }

    /// Reads a further portion of the journal before the broker starts, so that the start is
    /// faster. Returns true once all records written so far have been read.
    ///
    /// # Errors
    /// [`StoreError`]: a record cannot be read.
    pub fn read_ahead(&self) -> Result<bool, StoreError> {
        self.reader
            .get()
            .map_or(Ok(true), |log| self.recovery.lock().read(log, &self.index, READ_AHEAD))
    }

    /// The sessions that have changed since the last call; the first call returns all sessions.
    pub(crate) fn updates(
        &self,
        config: &crate::config::StoreConfig,
        limits: &Arc<Limits>,
        directory: &dyn Directory,
    ) -> Result<Updates, StoreError> {
        let Some(log) = self.reader.get() else { return Ok(Vec::new()) };
        let mut recovery = self.recovery.lock();
        recovery.read(log, &self.index, usize::MAX)?;
        // Fail now, while the home can still stay with its primary.
        super::check_size(config, recovery.index.bodies.bytes() + self.index.links.lock().bytes())?;
        Ok(Rebuild::new(log, limits, directory).run(&mut recovery))
    }

    /// Forgets which sessions `updates` has already returned, so that its next call returns all
    /// sessions. Used when the standby that received them has stopped.
    pub(crate) fn forget_updates(&self) {
        self.recovery.lock().changed = None;
    }

    /// Takes ownership of the journal files, and reads all remaining records.
    pub(super) fn read_all(&self) -> Result<(SegmentLog, Recovery), StoreError> {
        let log = self.take_files().ok_or(StoreError::NoFiles)?;
        let mut shared = self.recovery.lock();
        let mut recovery = std::mem::take(&mut *shared);
        shared.is_finished = true;
        recovery.read(self.reader.get_or_init(|| log.reader()), &self.index, usize::MAX)?;
        Ok((log, recovery))
    }

    /// Returns a reader of the journal's records, once it has files.
    pub fn reader(&self) -> Option<SegmentReader> {
        self.reader.get().cloned()
    }

    /// Makes all later acknowledgements wait for [`HomeJournal::confirm`], even if `mirrors` is
    /// dropped.
    pub fn replicate(&self, mirrors: Weak<dyn Mirrors>) {
        // Ignore the result: `set` fails only on a second call, and there is none, because each
        // epoch of a home gets a new `HomeJournal`.
        let _ = self.mirrors.set(mirrors);
    }

    /// Records that all in-sync mirrors have the records before `next`, and sends the workers the
    /// acknowledgements that were waiting for those records.
    pub fn confirm(&self, next: u64) {
        let mut acks = self.acks.lock();
        acks.confirmed = acks.confirmed.max(next);
        while let Some((_, worker, stored)) = acks.waiting.pop_front_if(|(end, ..)| *end <= next) {
            worker(stored);
        }
    }

    /// Takes the journal files, once the broker has released them.
    pub fn take_files(&self) -> Option<SegmentLog> {
        self.files.lock().take()
    }

    /// Whether a primary confirms this journal's records, which it does even with one copy. Only
    /// tests of the broker alone have none.
    pub(super) fn has_primary(&self) -> bool {
        self.mirrors.get().is_some()
    }

    pub(super) fn mirrors(&self) -> Option<Arc<dyn Mirrors>> {
        self.mirrors.get()?.upgrade()
    }

    pub(super) fn is_confirmed(&self, end: u64) -> bool {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::purged-early", |_| true);
        self.acks.lock().confirmed >= end
    }

    /// Sends a worker its acknowledgement once the mirrors have confirmed the records before `end`.
    pub(super) fn answer(&self, end: u64, worker: &Recipient<Stored>, stored: Stored) {
        #[cfg(feature = "mutants")]
        if fail::eval("mutant::ack-before-copies", |_| ()).is_some() {
            return worker(stored);
        }
        let mut acks = self.acks.lock();
        if self.has_primary() && acks.confirmed < end {
            debug_assert!(
                acks.waiting.back().is_none_or(|(last, ..)| *last <= end),
                "acknowledgements wait in the order of their records"
            );
            acks.waiting.push_back((end, worker.clone(), stored));
        } else {
            worker(stored);
        }
    }
}
