//! Stops the work for a home that this node no longer serves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// A flag that is raised when this node may no longer act for a home. Cheap to clone.
#[derive(Clone, Default)]
pub struct Fence(Arc<(AtomicBool, Notify)>);

impl Fence {
    pub(crate) fn raise(&self) {
        self.0.0.store(true, Ordering::Release);
        self.0.1.notify_waiters();
    }

    #[inline]
    pub fn is_raised(&self) -> bool {
        self.0.0.load(Ordering::Acquire)
    }

    pub async fn raised(&self) {
        let raised = self.0.1.notified();
        if !self.is_raised() {
            raised.await;
        }
    }

    /// Runs `work` until it ends or the fence is raised.
    pub async fn guard(self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.raised() => {}
            () = work => {}
        }
    }
}
