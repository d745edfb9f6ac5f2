//! Syncs logs in the background, so that a power loss takes only their latest records.
//!
//! One thread serves all logs of the process. A log joins its queue at the first append after a sync,
//! so an idle log costs nothing, and the queue has at most one entry for each log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};

use crate::fault::Faults;
use crate::files::{self, Extent, io_error};
use crate::index::SharedIndex;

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
                log.upgrade().inspect(|log| log.sync());
            }
        })?;
    }
    Ok(())
}

/// What a log shares with the background thread.
pub(crate) struct Unsynced {
    index: SharedIndex,
    faults: Arc<dyn Faults>,
    has_records: AtomicBool,
    is_queued: AtomicBool,
    failure: OnceLock<String>,
}

impl Unsynced {
    pub(crate) fn new(index: SharedIndex, faults: Arc<dyn Faults>) -> Arc<Self> {
        let (has_records, is_queued) = Default::default();
        Arc::new(Self { index, faults, has_records, is_queued, failure: OnceLock::new() })
    }

    pub(crate) fn on_appended(self: &Arc<Self>) {
        self.has_records.store(true, Ordering::SeqCst);
        if let Some(queue) = QUEUE.get().filter(|_| !self.is_queued.swap(true, Ordering::SeqCst)) {
            // The thread runs as long as the process.
            let _ = queue.send((Instant::now(), Arc::downgrade(self)));
        }
    }

    pub(crate) fn on_synced(&self) {
        self.has_records.store(false, Ordering::SeqCst);
    }

    /// The error of a failed sync. The kernel reports it only once, so the writer would not see it.
    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Syncs the newest file. The writer has synced the older ones when it sealed them.
    pub(crate) fn sync(&self) {
        self.is_queued.store(false, Ordering::SeqCst);
        if !self.has_records.swap(false, Ordering::SeqCst) {
            return;
        }
        let (file, path, end) = self.index.newest_file();
        match files::sync(&file, &path, &*self.faults, Extent::Data) {
            Ok(()) => self.faults.on_synced(&path, end),
            Err(source) => {
                tracing::error!(
                    error = %source, file = %path.display(),
                    "a file cannot be synced and takes no more records; free some space, then restart the node"
                );
                self.failure.get_or_init(|| io_error("sync", &path)(source).to_string());
            }
        }
    }
}
