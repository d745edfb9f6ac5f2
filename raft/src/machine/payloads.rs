//! Moves retained payloads from memory to an embedded database (decision 37).
//!
//! The newest payloads stay in memory up to a budget, so a topic that changes often is not written
//! for every change. The database is filled anew in every run: the snapshots and the Raft log are
//! what makes retained messages durable.

mod backend;
mod file;
mod shrink;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use spanmq_state::{MovablePayload, StoredPayload};

use crate::fatal::{FatalCause, FatalHook};
use file::PayloadFile;

/// A database transaction stops adding payloads once it has this many bytes, so it exceeds the
/// limit by at most one payload.
const TRANSACTION_BYTES: usize = 2 << 20;
/// Once this many payloads on disk are no longer referenced, they are deleted without waiting for
/// the next write transaction.
const OBSOLETE_MAX: usize = 1_024;
/// Entries of replaced payloads are removed from the in-memory queue only if it is longer than
/// this.
const PRUNE_FROM: usize = if cfg!(test) { 1_000 } else { 100_000 };
/// Below this much free disk space, payloads stay in memory, to leave the space to the logs.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// How often the free space is checked while it is too low.
const RETRY: Duration = Duration::from_secs(1);

/// Work for the reader thread.
type ReadJob = Box<dyn FnOnce() + Send>;

/// A node's store of retained payloads.
pub struct PayloadStore {
    path: PathBuf,
    budget_bytes: usize,
    free_bytes_min: AtomicU64,
    fatal: FatalHook,
    /// The payload database, created when the first payload is moved to disk.
    file: RwLock<Option<Arc<PayloadFile>>>,
    recent: Mutex<Recent>,
    /// Keys of payloads on disk that are no longer referenced and can be deleted.
    obsolete: Mutex<Vec<u64>>,
    /// The database key for the next payload. The lock is held for a whole write transaction.
    next_key: Mutex<u64>,
    stored_bytes: AtomicU64,
    /// Total size of the payloads on disk that were released since the file was created.
    released_bytes: AtomicU64,
    wants_rewrite: AtomicBool,
    is_short_of_space: AtomicBool,
    wake_writer: mpsc::SyncSender<()>,
    /// Job queue of the thread that reads payloads from disk. It needs no size limit: each client
    /// connection has one job in it at a time, and stops reading packets when too many of its
    /// UNSUBACKs wait for that job.
    reads: mpsc::Sender<ReadJob>,
}

/// The payloads not yet moved to disk, oldest first. A payload that has been replaced still counts
/// in `bytes` until it is dequeued.
#[derive(Default)]
struct Recent {
    payloads: VecDeque<MovablePayload>,
    bytes: usize,
    /// The length of `payloads` after the entries of replaced payloads were last removed.
    pruned_len: usize,
}

impl Recent {
    /// Drops the entries of replaced payloads, which pile up while nothing can be written. It waits
    /// until the queue has doubled, so the cost for each payload is constant.
    fn prune(&mut self) {
        if self.payloads.len() > PRUNE_FROM.max(2 * self.pruned_len) {
            self.payloads.retain(|payload| payload.in_memory().is_some());
            self.bytes = self.payloads.iter().map(MovablePayload::size).sum();
            self.pruned_len = self.payloads.len();
        }
    }
}

impl PayloadStore {
    /// Deletes the file of an earlier run, and starts a writer and a reader thread. They end when
    /// the store and all its payloads are dropped.
    pub(crate) fn start(
        path: PathBuf,
        budget_bytes: usize,
        fatal: FatalHook,
    ) -> std::io::Result<Arc<Self>> {
        let _ = std::fs::remove_file(&path);
        let _ = std::fs::remove_file(shrink::copy_path(&path));
        let ((wake_writer, wakes), (reads, jobs)) = (mpsc::sync_channel(1), mpsc::channel());
        let store = Arc::new(Self {
            path,
            budget_bytes,
            free_bytes_min: FREE_BYTES_MIN.into(),
            fatal,
            file: RwLock::default(),
            recent: Mutex::default(),
            obsolete: Mutex::default(),
            next_key: Mutex::default(),
            stored_bytes: AtomicU64::new(0),
            released_bytes: AtomicU64::new(0),
            wants_rewrite: AtomicBool::new(false),
            is_short_of_space: AtomicBool::new(false),
            wake_writer,
            reads,
        });
        if spanmq_host::is_simulated() {
            // The payloads stay in memory.
            return Ok(store);
        }
        let weak = Arc::downgrade(&store);
        store.spawn("retained-write", move || write_when_woken(&weak, &wakes))?;
        store.spawn("retained-read", move || jobs.into_iter().for_each(|job: ReadJob| job()))?;
        Ok(store)
    }

    /// Starts a store thread. Its panic stops the node, or retained replays would wait forever.
    fn spawn(
        &self,
        name: &'static str,
        run: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<()> {
        let fatal = self.fatal.clone();
        let guarded = move || {
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err() {
                fatal.stop(&FatalCause::Invariant(format!("the thread {name} panicked")));
            }
        };
        std::thread::Builder::new().name(name.into()).spawn(guarded).map(drop)
    }

    /// Registers new payloads. Never waits for the disk: if the writer lags, they stay in memory.
    pub(crate) fn add(&self, payloads: Vec<MovablePayload>) {
        if payloads.is_empty() {
            return;
        }
        let mut recent = self.recent.lock();
        recent.bytes += payloads.iter().map(MovablePayload::size).sum::<usize>();
        recent.payloads.extend(payloads);
        recent.prune();
        // Wake the writer thread only once the payloads in memory exceed their budget by an eighth,
        // so that it writes many at a time.
        if recent.bytes > self.budget_bytes.saturating_add(self.budget_bytes / 8) {
            let _ = self.wake_writer.try_send(());
        }
    }

    /// Like [`Self::add`], but waits until the payloads over the memory budget are on disk, so that
    /// loading a snapshot takes little memory.
    pub(crate) fn add_and_wait(self: &Arc<Self>, payloads: Vec<MovablePayload>) {
        self.add(payloads);
        if self.is_behind() {
            self.write_excess();
        }
    }

    /// Whether the payloads in memory are more than two transactions over their budget.
    pub(crate) fn is_behind(&self) -> bool {
        self.recent.lock().bytes > self.budget_bytes.saturating_add(2 * TRANSACTION_BYTES)
    }

    /// Runs `job` on the reader thread.
    pub fn read_in_background(&self, job: ReadJob) {
        match spanmq_host::is_simulated() {
            true => drop(spanmq_host::spawn_blocking(job)),
            false => drop(self.reads.send(job)),
        }
    }

    /// Total size of the payloads that are on disk.
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes.load(Ordering::Relaxed)
    }

    /// Moves the oldest payloads to disk until the rest fit the memory budget, and deletes the
    /// payloads on disk that are no longer referenced.
    pub(super) fn write_excess(self: &Arc<Self>) {
        loop {
            match self.write_transaction() {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return self.fail("written", &error),
            }
        }
    }

    /// Runs one database transaction, which writes payloads that exceed the memory budget and
    /// deletes unreferenced ones. Returns whether it ran; it does not if there is no work or no
    /// disk space.
    fn write_transaction(self: &Arc<Self>) -> Result<bool, redb::Error> {
        let mut next_key = self.next_key.lock();
        let is_flushed = self.file.read().clone().map_or(Ok(true), |file| file.backend.flush())?;
        let free_bytes_min = self.free_bytes_min.load(Ordering::Relaxed);
        let has_space = is_flushed && self.free_bytes() >= free_bytes_min;
        let batch = if has_space { self.take_excess() } else { Vec::new() };
        // Delete unreferenced payloads even if disk space is low, because that makes room in the
        // file.
        let obsolete =
            if is_flushed { std::mem::take(&mut *self.obsolete.lock()) } else { Vec::new() };
        if batch.is_empty() && obsolete.is_empty() {
            self.note_space(has_space);
            return Ok(false);
        }
        let file = match self.file() {
            Err(redb::Error::Io(error)) if backend::is_no_space(&error) => {
                self.add(batch.into_iter().map(|(payload, _)| payload).collect());
                self.note_space(false);
                return Ok(false);
            }
            file => file?,
        };
        let keys = *next_key..;
        *next_key += batch.len() as u64;
        file.update(keys.clone().zip(batch.iter().map(|(_, bytes)| &bytes[..])), &obsolete)?;
        for (key, (payload, bytes)) in keys.zip(batch) {
            self.stored_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            payload.move_to_key(self.clone(), key);
        }
        Ok(true)
    }

    /// Dequeues the oldest payloads that exceed the memory budget, up to one transaction's worth.
    fn take_excess(&self) -> Vec<(MovablePayload, Bytes)> {
        let (mut recent, mut batch, mut batch_bytes) = (self.recent.lock(), Vec::new(), 0);
        while recent.bytes > self.budget_bytes
            && batch_bytes < TRANSACTION_BYTES
            && let Some(payload) = recent.payloads.pop_front()
        {
            recent.bytes -= payload.size();
            if let Some(bytes) = payload.in_memory() {
                batch_bytes += bytes.len();
                batch.push((payload, bytes));
            }
        }
        batch
    }

    /// Records whether the disk is short of space, in which case the writer thread retries later.
    /// Logs a warning when a shortage begins.
    fn note_space(&self, has_space: bool) {
        if !self.is_short_of_space.swap(!has_space, Ordering::Relaxed) && !has_space {
            tracing::warn!(
                file = %self.path.display(),
                "the disk has less than 256 MB free, or its quota is used up; retained payloads \
                 stay in memory until there is more space"
            );
        }
    }

    /// Returns the payload database, creating it on first use. A caller that may create it must
    /// hold the `next_key` lock.
    fn file(&self) -> Result<Arc<PayloadFile>, redb::Error> {
        if let Some(file) = &*self.file.read() {
            return Ok(file.clone());
        }
        let file = Arc::new(PayloadFile::create(&self.path)?);
        *self.file.write() = Some(file.clone());
        Ok(file)
    }

    fn free_bytes(&self) -> u64 {
        self.path.parent().map_or(u64::MAX, super::dir::free_bytes)
    }

    /// Stops the node after an I/O error of the payload database. A restart rebuilds the database
    /// from the snapshot and the Raft log.
    fn fail(&self, verb: &str, error: &redb::Error) {
        self.fatal.stop(&FatalCause::Disk(format!(
            "{} cannot be {verb}: {error}; check the disk and start the node again, which rebuilds \
             this file",
            self.path.display()
        )));
    }
}

fn write_when_woken(store: &Weak<PayloadStore>, wakes: &mpsc::Receiver<()>) {
    while wakes.recv().is_ok() {
        let Some(store) = store.upgrade() else { return };
        store.write_excess();
        if store.wants_rewrite.swap(false, Ordering::Relaxed) {
            store.rewrite();
        }
        if store.is_short_of_space.load(Ordering::Relaxed) {
            let _ = store.wake_writer.try_send(());
            drop(store);
            std::thread::sleep(RETRY);
        }
    }
}

impl StoredPayload for PayloadStore {
    fn read(&self, key: u64) -> Bytes {
        self.file().and_then(|file| file.get(key)).unwrap_or_else(|error| {
            self.fail("read", &error);
            Bytes::new()
        })
    }

    fn release(&self, key: u64, len: usize) {
        self.stored_bytes.fetch_sub(len as u64, Ordering::Relaxed);
        self.released_bytes.fetch_add(len as u64, Ordering::Relaxed);
        let mut obsolete = self.obsolete.lock();
        obsolete.push(key);
        if obsolete.len() == OBSOLETE_MAX {
            let _ = self.wake_writer.try_send(());
        }
    }
}
