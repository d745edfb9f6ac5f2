//! Helpers for sleeping and pausing inside async tasks.

use std::time::Instant;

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
    let _ = spanmq_host::spawn_blocking(move || fail::fail_point!(name)).await;
    let _ = name;
}
