//! Connects the I/O crates. Each declares small traits for its dependencies, and this module
//! implements them.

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

/// A late-bound reference to a component that starts after its users. Set once during startup.
pub(crate) type Slot<T> = Arc<OnceLock<T>>;

/// Returns `usual`, unless a test has set the fail point to `return(ms)`.
fn duration_at(point: &str, usual: Duration) -> Duration {
    #[cfg(feature = "testing")]
    if let Some(ms) = fail::eval(point, |ms| ms?.parse().ok()).flatten() {
        return Duration::from_millis(ms);
    }
    let _ = point;
    usual
}

/// A flag that is raised when a broker instance may no longer act for its home. Cheap to clone.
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
