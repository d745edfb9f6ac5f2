//! Holds the standby broker instance of a home, and tracks requests for one.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::launcher::Prepared;

/// How long a request for a standby broker instance waits for the instance to become ready.
pub(crate) const READY_LIMIT: Duration = Duration::from_millis(500);
/// A standby broker instance is stopped if it has not been requested for this long.
pub(crate) const WANTED_FOR: Duration = Duration::from_secs(5);

/// The standby broker instance of one journal copy, and the requests for it.
#[derive(Default)]
pub(super) struct Preparation {
    /// The epoch and time of the latest request for a standby.
    pub(crate) wanted: Mutex<Option<(u64, Instant)>>,
    pub(crate) asked: Notify,
    /// The standby broker instance, and how many times it has read new journal records to catch up.
    /// Locked during each read.
    pub(crate) standby: Mutex<Option<(Prepared, u32)>>,
    /// The epoch that the standby is ready to serve.
    pub(crate) ready: watch::Sender<Option<u64>>,
}

impl Preparation {
    /// Takes the standby, after waiting for its current catch-up round. Call this after the copy's
    /// files are lent to the broker, so that no further round starts.
    pub(super) fn take(&self) -> Option<Prepared> {
        #[cfg(feature = "testing")]
        fail::fail_point!("homes::serve");
        let standby = self.standby.lock().take();
        *self.wanted.lock() = None;
        self.ready.send_replace(None);
        standby.map(|(prepared, _)| prepared)
    }

    pub(crate) fn wanted(&self) -> Option<u64> {
        self.wanted.lock().filter(|(_, at)| at.elapsed() < WANTED_FOR).map(|(epoch, _)| epoch)
    }

    /// Requests a standby for `epoch`, or extends the lifetime of the existing one.
    pub(super) fn want(&self, epoch: u64) {
        *self.wanted.lock() = Some((epoch, Instant::now()));
        self.asked.notify_one();
    }

    pub(crate) async fn request(&self, epoch: u64) -> bool {
        self.want(epoch);
        let mut ready = self.ready.subscribe();
        tokio::time::timeout(READY_LIMIT, ready.wait_for(|it| *it == Some(epoch))).await.is_ok()
    }
}
