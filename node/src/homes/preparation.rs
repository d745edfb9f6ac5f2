//! A standby instance of the broker, and whether one is wanted.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::launcher::Prepared;

/// How long the answer waits for that.
pub(crate) const READY_LIMIT: Duration = Duration::from_millis(500);
/// A standby ends when its server has not asked for it for so long.
pub(crate) const WANTED_FOR: Duration = Duration::from_secs(5);

/// The standby of one copy.
#[derive(Default)]
pub(super) struct Preparation {
    /// For which epoch it was last asked for, and when.
    pub(crate) wanted: Mutex<Option<(u64, Instant)>>,
    pub(crate) asked: Notify,
    /// With its rounds so far. Locked during each of them.
    pub(crate) standby: Mutex<Option<(Prepared, u32)>>,
    /// The epoch that it is ready for.
    pub(crate) ready: watch::Sender<Option<u64>>,
}

impl Preparation {
    /// Waits for the round that is under way. Call it once the copy is lent, so that no other begins.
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

    /// Starts the standby, or keeps it for longer.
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
