//! The timers of MQTT links.

use std::time::Duration;

use futures_util::{Stream, stream};
use spanmq_supervisor::ticker;

/// Yields after each `period`, on one schedule for all links. A thread with many idle links then
/// wakes once for all of them, and a wake-up costs more than their work.
pub(super) fn ticks(period: Duration) -> impl Stream<Item = ()> {
    stream::unfold(None, move |running| async move {
        if running.is_none() {
            tokio::time::sleep(period).await;
        }
        let mut running = running.unwrap_or_else(|| ticker(period));
        running.tick().await;
        Some(((), Some(running)))
    })
}
