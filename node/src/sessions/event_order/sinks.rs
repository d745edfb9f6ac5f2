//! Waits for this node's HTTP and Kafka links. Each node sends from its own buffer, so an event that
//! is only buffered here could be overtaken by one from another node.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::{expiry_clock_ms, expiry_clock_peak_ms};
use spanmq_host::spawn_blocking;
use spanmq_mqtt::ports::LinkOut;
use spanmq_mqtt::{DISCONNECTED_EVENT, EVENT_WAIT_MAX};
use tokio::sync::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// This node's link buffers.
pub(crate) trait LinkBuffers: LinkOut {
    /// When the oldest message in the link's buffer was appended. Waits for the buffer's lock,
    /// because a cached value may lack the event.
    fn oldest_buffered_ms(&self, link: &str) -> Option<u64>;
}

pub(super) struct Sinks {
    links: Arc<dyn LinkBuffers>,
    /// The last result of [`sent_before`]. Its lock lets one task poll the buffers for all.
    sent_before_ms: Arc<Mutex<u64>>,
}

impl Sinks {
    pub(super) fn new(links: Arc<dyn LinkBuffers>) -> Self {
        Self { links, sent_before_ms: Arc::default() }
    }

    /// Waits until the links that forward `disconnected` events have sent what they hold now.
    pub(super) async fn sent(&self) {
        let names: Arc<[Arc<str>]> = self.links.of_event(DISCONNECTED_EVENT).into();
        if names.is_empty() {
            return;
        }
        // The clock may have slewed backwards since the event was appended.
        let asked_ms = expiry_clock_peak_ms();
        let mut sent_before_ms = self.sent_before_ms.clone().lock_owned().await;
        while *sent_before_ms <= asked_ms {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (links, names) = (self.links.clone(), names.clone());
            // A buffer's lock can be held during a write to disk. The poll keeps the guard even if
            // this task gives up, so that a stalled disk blocks only one thread.
            let polled = spawn_blocking(move || {
                let oldest_ms = names.iter().filter_map(|it| links.oldest_buffered_ms(it));
                *sent_before_ms = sent_before(expiry_clock_ms(), oldest_ms);
                sent_before_ms
            });
            let Ok(polled) = polled.await else { return };
            sent_before_ms = polled;
        }
    }
}

/// The time before which all messages are sent, given the oldest one of each buffer. Leaves out the
/// buffers that lag by more than a connection would wait, such as those of a receiver that is down.
fn sent_before(now_ms: u64, oldest_ms: impl Iterator<Item = u64>) -> u64 {
    let keeps_up = |at: &u64| Duration::from_millis(now_ms.saturating_sub(*at)) < EVENT_WAIT_MAX;
    oldest_ms.filter(keeps_up).fold(now_ms, u64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_without_a_backlog_are_awaited() {
        assert_eq!(sent_before(9_000, [].into_iter()), 9_000);
        assert_eq!(sent_before(9_000, [8_990, 2_000, 8_950].into_iter()), 8_950);
        assert_eq!(sent_before(9_000, [2_000].into_iter()), 9_000);
    }
}
