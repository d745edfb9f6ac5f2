//! Helpers for blocking and sleeping inside async tasks.

use std::time::Instant;

use tokio::runtime::RuntimeFlavor;

/// Runs `work`, which may block on disk I/O, without stalling the other tasks of this thread.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    let flavor = tokio::runtime::Handle::try_current().map(|handle| handle.runtime_flavor());
    match flavor {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Sleeps until `due`, or forever if it is `None`.
pub(crate) async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}

/// A fail point at which the chaos suite can pause a task without blocking its thread.
pub(crate) async fn fail_point(name: &'static str) {
    #[cfg(feature = "testing")]
    let _ = tokio::task::spawn_blocking(move || fail::fail_point!(name)).await;
    let _ = name;
}
