//! Holds back large writes while `compaction` frees disk space.
//!
//! openraft does nothing else while an append waits for space, so it could not purge the log. Large
//! writes therefore wait before they reach it.

use std::time::Duration;

use tokio::sync::watch;

/// Smaller writes never wait, so that connects and deletions go on.
const LARGE_BYTES: usize = 16 << 10;
/// The longest wait of one write, in case the compaction is stuck.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Space {
    awaits_compaction: watch::Sender<bool>,
}

impl Space {
    pub(crate) fn set(&self, awaits_compaction: bool) {
        self.awaits_compaction
            .send_if_modified(|it| std::mem::replace(it, awaits_compaction) != awaits_compaction);
    }

    /// Delays a large write while the log is about to fill the disk and is being compacted.
    pub(crate) async fn admit(&self, bytes: impl FnOnce() -> usize) {
        if *self.awaits_compaction.borrow() && bytes() >= LARGE_BYTES {
            let mut awaits = self.awaits_compaction.subscribe();
            let _ = tokio::time::timeout(WAIT_MAX, awaits.wait_for(|it| !it)).await;
        }
    }
}
