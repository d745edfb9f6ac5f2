//! Connects the shells: each declares small traits for what it needs, here they are implemented.

pub(crate) mod access;
pub(crate) mod broker;
pub(crate) mod home_router;
mod inbox;
pub(crate) mod links;
pub(crate) mod peers;
mod regroup;
mod relay;
pub(crate) mod sessions;
pub(crate) mod settings;
mod spool;
mod spool_work;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

/// A part that another part needs before it exists: set once, before clients are let in.
pub(crate) type Slot<T> = Arc<OnceLock<T>>;

/// `usual`, unless a test has set the fail point to `return(ms)`.
fn duration_at(point: &str, usual: Duration) -> Duration {
    #[cfg(feature = "testing")]
    if let Some(ms) = fail::eval(point, |ms| ms?.parse().ok()).flatten() {
        return Duration::from_millis(ms);
    }
    let _ = point;
    usual
}

/// Raised when an instance of the broker no longer speaks for its home. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Fence(Arc<(AtomicBool, Notify)>);

impl Fence {
    pub(crate) fn raise(&self) {
        self.0.0.store(true, Ordering::Release);
        self.0.1.notify_waiters();
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.0.0.load(Ordering::Acquire)
    }

    pub(crate) async fn raised(&self) {
        let raised = self.0.1.notified();
        if !self.is_raised() {
            raised.await;
        }
    }

    /// Runs `work` until it ends or the fence is raised.
    pub(crate) async fn guard(self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.raised() => {}
            () = work => {}
        }
    }
}
