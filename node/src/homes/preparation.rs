//! Holds a home's standby: its sessions, which a mirror loads in advance so
//! that it can take over quickly. Also tracks the requests to start one.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::launcher::Prepared;

/// How long a request for a standby waits for it to become ready.
pub(crate) const READY_LIMIT: Duration = Duration::from_millis(500);
/// A standby is stopped if it has not been requested for this long.
pub(crate) const WANTED_FOR: Duration = Duration::from_secs(5);

/// Size in bytes from which a mirror indexes its copy of a journal in advance; smaller copies load
/// quickly. A busy home with short queues stays below this, so its mirrors never read their copies.
pub(super) const READ_AHEAD_FROM: u64 = 64 << 20;

/// A mirror's standby, which loads a home's sessions before the mirror becomes the
/// primary, and the requests to start it.
#[derive(Default)]
pub(super) struct Preparation {
    /// The epoch and time of the latest request for a standby.
    pub(crate) wanted: Mutex<Option<(u64, Instant)>>,
    /// Notified when a standby is requested, the copy has become large, or the home has ended.
    pub(crate) asked: Notify,
    /// The standby, and how many times it has read new journal records to catch up.
    /// Locked during each read.
    pub(crate) standby: Mutex<Option<(Prepared, u32)>>,
    /// The home's epoch for which the standby has caught up and can take over, if
    /// any.
    pub(crate) ready: watch::Sender<Option<u64>>,
}

impl Preparation {
    /// Removes and returns the standby, after waiting for its current read of the
    /// journal. Call this only after the journal's files were passed to the broker that will serve
    /// the home, so that no further read starts.
    pub(super) fn take(&self) -> Option<Prepared> {
        #[cfg(feature = "testing")]
        fail::fail_point!("homes::serve");
        let standby = self.standby.lock().take();
        *self.wanted.lock() = None;
        self.ready.send_replace(None);
        standby.map(|(prepared, _)| prepared)
    }

    /// Notes that the standby for `epoch` has caught up, unless it has been taken since.
    pub(super) fn set_ready(&self, epoch: u64) {
        let wanted = self.wanted.lock();
        if wanted.is_some_and(|(it, _)| it == epoch) {
            self.ready.send_replace(Some(epoch));
        }
    }

    pub(crate) fn wanted(&self) -> Option<u64> {
        self.wanted.lock().filter(|(_, at)| at.elapsed() < WANTED_FOR).map(|(epoch, _)| epoch)
    }

    /// Requests a standby for the home's `epoch`, or keeps the existing one alive
    /// longer.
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
