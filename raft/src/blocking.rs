//! Ways to wait inside a task.

use std::time::Instant;

use tokio::runtime::RuntimeFlavor;

/// Does what may wait for a disk, while the other tasks of this thread go on.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    let flavor = tokio::runtime::Handle::try_current().map(|handle| handle.runtime_flavor());
    match flavor {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Without a time, for ever.
pub(crate) async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}

/// A place where the chaos suite holds up a task without holding up its thread.
pub(crate) async fn fail_point(name: &'static str) {
    #[cfg(feature = "testing")]
    let _ = tokio::task::spawn_blocking(move || fail::fail_point!(name)).await;
    let _ = name;
}
