//! The journal as replication sees it: its files before and after a broker writes them, each round as it
//! is written, and the answers that wait until the copies have it.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use spanmq_segment::{SegmentError, SegmentLog, SegmentOptions, SegmentReader};
use spanmq_session::Limits;

use super::error::StoreError;
use super::rebuild::{Rebuild, Updates};
use super::records::Stored;
use super::recovery::{Recovery, SharedIndex};
use crate::mailbox::Recipient;
use crate::ports::Directory;

/// Small segments, so that cleaning frees space soon.
pub(super) const SEGMENT_BYTES: u64 = 16 << 20;
/// Records that are read ahead in one step.
const READ_AHEAD: usize = 16_384;

/// The copies of a journal on other nodes. Called on the store's thread, which must not wait.
pub trait Mirrors: Send + Sync {
    /// The journal has new records, numbered from `from`.
    fn appended(&self, from: u64, records: Vec<&[u8]>);

    /// The oldest record that a copy is still to be sent.
    fn needed_from(&self) -> u64;
}

/// The journal of a home for one run of a broker. Without mirrors it holds nothing back.
#[derive(Default)]
pub struct HomeJournal {
    /// While the store's thread does not have them.
    pub(super) files: Mutex<Option<SegmentLog>>,
    pub(super) reader: OnceLock<SegmentReader>,
    recovery: Mutex<Recovery>,
    mirrors: OnceLock<Weak<dyn Mirrors>>,
    answers: Mutex<Answers>,
    pub(super) index: SharedIndex,
}

#[derive(Default)]
struct Answers {
    confirmed: u64,
    /// With the end of their round. Bounded by the receive maximum of the clients that wait.
    waiting: VecDeque<(u64, Recipient<Stored>, Stored)>,
}

impl HomeJournal {
    /// Opens the files of a journal, or of a copy of one.
    ///
    /// # Errors
    /// [`SegmentError`]: they cannot be made, or not be trusted.
    pub fn open_files(dir: &Path) -> Result<SegmentLog, SegmentError> {
        let options = SegmentOptions { segment_bytes: SEGMENT_BYTES, ..Default::default() };
        let (log, report) = SegmentLog::open(dir, options)?;
        if let Some(torn) = &report.torn {
            tracing::warn!(bytes = torn.bytes, "the end of the session journal was torn and cut");
        }
        Ok(log)
    }

    /// A copy that a mirror still writes.
    #[must_use]
    pub fn of(reader: SegmentReader) -> Self {
        Self { reader: reader.into(), ..Self::default() }
    }

    /// The mirror has stopped: a broker may have the files.
    pub fn give_files(&self, log: SegmentLog) {
        *self.files.lock() = Some(log);
    }

    /// Reads some more records, so that a broker need not when it starts. True: there are no more for now.
    ///
    /// # Errors
    /// [`StoreError`]: a record cannot be read.
    pub fn read_ahead(&self) -> Result<bool, StoreError> {
        self.reader
            .get()
            .map_or(Ok(true), |log| self.recovery.lock().read(log, &self.index, READ_AHEAD))
    }

    /// The sessions that have changed since the last call; all of them at first.
    pub(crate) fn updates(
        &self,
        limits: &Arc<Limits>,
        directory: &dyn Directory,
    ) -> Result<Updates, StoreError> {
        let Some(log) = self.reader.get() else { return Ok(Vec::new()) };
        let mut recovery = self.recovery.lock();
        recovery.read(log, &self.index, usize::MAX)?;
        Ok(Rebuild::new(log, limits, directory).run(&mut recovery))
    }

    /// Whoever had the updates so far has gone.
    pub(crate) fn forget_updates(&self) {
        self.recovery.lock().changed = None;
    }

    /// Takes the files, and reads them to their end.
    pub(super) fn read_all(&self, dir: &Path) -> Result<(SegmentLog, Recovery), StoreError> {
        let log = self.take_files().map_or_else(|| Self::open_files(dir), Ok)?;
        let mut shared = self.recovery.lock();
        let mut recovery = std::mem::take(&mut *shared);
        shared.is_over = true;
        recovery.read(self.reader.get_or_init(|| log.reader()), &self.index, usize::MAX)?;
        Ok((log, recovery))
    }

    /// Reads its records; none with `durability = memory`.
    pub fn reader(&self) -> Option<SegmentReader> {
        self.reader.get().cloned()
    }

    /// From now on, answers wait for [`HomeJournal::confirm`]; also when `mirrors` has gone.
    pub fn replicate(&self, mirrors: Weak<dyn Mirrors>) {
        // A run of a broker is one epoch, so there is no second call.
        let _ = self.mirrors.set(mirrors);
    }

    /// All copies that count have the records before `next`.
    pub fn confirm(&self, next: u64) {
        let mut answers = self.answers.lock();
        answers.confirmed = answers.confirmed.max(next);
        while let Some((_, worker, stored)) = answers.waiting.pop_front_if(|(end, ..)| *end <= next)
        {
            worker(stored);
        }
    }

    /// The files, once the broker has let go of them.
    pub fn take_files(&self) -> Option<SegmentLog> {
        self.files.lock().take()
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.mirrors.get().is_some()
    }

    pub(super) fn mirrors(&self) -> Option<Arc<dyn Mirrors>> {
        self.mirrors.get()?.upgrade()
    }

    pub(super) fn is_confirmed(&self, end: u64) -> bool {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::purged-early", |_| true);
        self.answers.lock().confirmed >= end
    }

    /// Answers a worker when the records before `end` are confirmed.
    pub(super) fn answer(&self, end: u64, worker: &Recipient<Stored>, stored: Stored) {
        #[cfg(feature = "mutants")]
        if fail::eval("mutant::ack-before-copies", |_| ()).is_some() {
            return worker(stored);
        }
        let mut answers = self.answers.lock();
        if self.is_replicated() && answers.confirmed < end {
            answers.waiting.push_back((end, worker.clone(), stored));
        } else {
            worker(stored);
        }
    }
}
