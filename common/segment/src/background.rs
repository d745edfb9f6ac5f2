//! Syncs logs in the background, so that a power loss takes only their latest records.
//!
//! One thread serves all logs of the process. A log joins its queue at the first append after a sync,
//! so an idle log costs nothing, and the queue has at most one entry for each log.
//!
//! Network, thin-provisioned and copy-on-write file systems accept a write, and fail its sync for lack
//! of space. The kernel then counts those pages as written, so a later sync would succeed without
//! storing them. Such records are written again, by that thread or by the log's writer.

use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak, mpsc};
use std::time::{Duration, Instant};

use crate::files::{self, Extent, io_error};
use crate::{SegmentError, SegmentReader};

/// Takes logs, each with the time of its oldest record that is not synced.
static QUEUE: OnceLock<mpsc::Sender<(Instant, Weak<Unsynced>)>> = OnceLock::new();

/// From now on, syncs each log `interval` after an append, unless its writer has done so. Only the
/// first call has an effect.
///
/// # Errors
/// The thread cannot be started.
pub fn sync_in_background(interval: Duration) -> std::io::Result<()> {
    let (queue, waiting) = mpsc::channel();
    if QUEUE.set(queue).is_ok() {
        std::thread::Builder::new().name("sync".into()).spawn(move || {
            for (appended, log) in waiting {
                std::thread::sleep(interval.saturating_sub(appended.elapsed()));
                log.upgrade().inspect(Unsynced::sync);
            }
        })?;
    }
    Ok(())
}

/// What a log shares with the background thread.
pub(crate) struct Unsynced {
    pub(crate) reader: SegmentReader,
    has_records: AtomicBool,
    is_queued: AtomicBool,
    /// The records before this one are durable.
    durable: AtomicU64,
    /// The first record that a sync has failed to store for lack of space. Locked during a rewrite.
    unstored: Mutex<Option<u64>>,
    failure: OnceLock<String>,
}

impl Unsynced {
    pub(crate) fn new(reader: SegmentReader) -> Arc<Self> {
        let (has_records, is_queued, durable, unstored, failure) = Default::default();
        Arc::new(Self { reader, has_records, is_queued, durable, unstored, failure })
    }

    pub(crate) fn on_appended(self: &Arc<Self>) {
        self.has_records.store(true, Ordering::SeqCst);
        if let Some(queue) = QUEUE.get().filter(|_| !self.is_queued.swap(true, Ordering::SeqCst)) {
            // The thread runs as long as the process.
            let _ = queue.send((Instant::now(), Arc::downgrade(self)));
        }
    }

    /// Notes that the writer has synced all records before `next`.
    pub(crate) fn on_synced(&self, next: u64) {
        self.has_records.store(false, Ordering::SeqCst);
        self.durable.store(next, Ordering::SeqCst);
    }

    /// Notes that the writer's sync has found no space.
    pub(crate) fn on_no_space(self: &Arc<Self>) {
        self.note_unstored(self.durable.load(Ordering::SeqCst));
    }

    fn note_unstored(self: &Arc<Self>, first: u64) {
        let mut unstored = self.unstored();
        *unstored = Some(unstored.map_or(first, |earlier| earlier.min(first)));
        self.on_appended();
    }

    /// Runs `remove`, which takes the records from `first` on out of the index, outside any rewrite.
    pub(crate) fn truncate<T>(&self, first: u64, remove: impl FnOnce() -> T) -> T {
        let _no_rewrite = self.unstored();
        self.durable.fetch_min(first, Ordering::SeqCst);
        remove()
    }

    /// Call this before all records are removed.
    pub(crate) fn forget_unstored(&self) {
        *self.unstored() = None;
    }

    /// The error of a failed sync. The kernel reports it only once, so the writer would not see it.
    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Syncs the newest file. The writer has synced the older ones when it sealed them.
    pub(crate) fn sync(self: &Arc<Self>) {
        self.is_queued.store(false, Ordering::SeqCst);
        if !self.has_records.swap(false, Ordering::SeqCst) {
            return;
        }
        let (SegmentReader { index, faults, .. }, first) =
            (&self.reader, self.durable.load(Ordering::SeqCst));
        let (next, (file, path, end)) = (self.reader.next(), index.newest_file());
        let synced = self.rewrite().and_then(|()| {
            files::sync(&file, &path, &**faults, Extent::Data).map_err(io_error("sync", &path))
        });
        match synced {
            Ok(()) => {
                // The writer may have synced or truncated the log meanwhile.
                let _ =
                    self.durable.compare_exchange(first, next, Ordering::SeqCst, Ordering::SeqCst);
                faults.on_synced(&path, end);
            }
            Err(error) if error.is_no_space() => self.note_unstored(first),
            Err(error) => self.fail(&error),
        }
    }

    /// Writes and syncs the records that an earlier sync has failed to store, if any. Stops the log if
    /// the kernel has dropped them meanwhile.
    pub(crate) fn rewrite(&self) -> Result<(), SegmentError> {
        let mut unstored = self.unstored();
        let Some(first) = *unstored else { return Ok(()) };
        match self.rewrite_from(first) {
            Ok(()) => *unstored = None,
            Err(error) if error.is_no_space() => return Err(error),
            Err(error) => {
                self.fail(&error);
                return Err(error);
            }
        }
        Ok(())
    }

    fn rewrite_from(&self, first: u64) -> Result<(), SegmentError> {
        let (newest, faults) = (self.reader.index.lock().newest().clone(), &*self.reader.faults);
        let first = first.max(newest.base);
        let Some(begin) = newest.offset_of(first)? else { return Ok(()) };
        let mut bytes = vec![0; (newest.end - begin) as usize];
        newest.file.read_exact_at(&mut bytes, begin).map_err(io_error("read", &newest.path))?;
        self.reader.iter_from(first).try_for_each(|checked| checked.map(drop))?;
        files::write_at(&newest.file, &newest.path, &bytes, begin, faults)
            .and_then(|()| files::sync(&newest.file, &newest.path, faults, Extent::All))
            .map_err(io_error("sync", &newest.path))
    }

    fn fail(&self, error: &SegmentError) {
        self.failure.get_or_init(|| {
            let error = error as &dyn std::error::Error;
            tracing::error!(
                error,
                "a file cannot be synced and takes no more records; restart the node"
            );
            error.to_string()
        });
    }

    fn unstored(&self) -> MutexGuard<'_, Option<u64>> {
        // Poisoning is ignored: the value is only ever replaced whole.
        self.unstored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
