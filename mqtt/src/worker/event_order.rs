//! Tracks each `disconnected` event until its destinations have it, so that the client's next
//! connection can hold back its `connected` event until then.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::ports::{Done, Outcomes};

/// The longest time for which a connection waits for the `disconnected` event of its predecessor.
pub const EVENT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The clients of one home whose `disconnected` events are in transit. Each event holds a receiver
/// of its client's channel. The queues for workers, peers and links bound the number of events.
#[derive(Debug, Default)]
pub(crate) struct PendingEvents(Mutex<HashMap<Arc<str>, watch::Sender<()>>>);

impl PendingEvents {
    /// Records an event of this client, until the returned callback is answered or dropped.
    pub(super) fn begin(self: &Arc<Self>, client_id: Arc<str>) -> Done<Outcomes> {
        let event = self.0.lock().entry(client_id.clone()).or_default().subscribe();
        let this = self.clone();
        Done::new(move |_| {
            let mut pending = this.0.lock();
            drop(event);
            if pending.get(&client_id).is_some_and(watch::Sender::is_closed) {
                pending.remove(&client_id);
            }
        })
    }

    /// Waits until none of the client's events is in transit.
    pub(crate) async fn delivered(&self, client_id: &str) {
        let events = self.0.lock().get(client_id).cloned();
        if let Some(events) = events {
            events.closed().await;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::ports::Outcome;

    #[test]
    fn wait_ends_when_all_events_of_the_client_are_answered_or_dropped() {
        let pending = Arc::new(PendingEvents::default());
        let [first, second, other] = ["a", "a", "b"].map(|id| pending.begin(id.into()));
        let mut wait = Box::pin(pending.delivered("a"));
        first.answer(Outcomes::All(Outcome::Held));
        assert_eq!((&mut wait).now_or_never(), None);
        drop(second);
        assert_eq!(wait.now_or_never(), Some(()));
        assert!(!pending.is_empty());
        drop(other);
        assert!(pending.is_empty());
    }
}
