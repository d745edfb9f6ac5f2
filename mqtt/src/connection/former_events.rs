//! Holds a new connection back until the `disconnected` event of its predecessor is delivered.

use spanmq_state::Epoch;
use tokio::time::timeout;

use crate::ports::Client;
use crate::worker::event_order::EVENT_WAIT_MAX;
use crate::worker::events::is_connected_wanted;
use crate::worker::home::Home;
use crate::worker::{Worker, WorkerCell, ask};

/// Returns whether a subscriber or a link wants the client's `connected` event. If so, first waits
/// until that event cannot overtake an earlier `disconnected`, for [`EVENT_WAIT_MAX`] at most.
pub(super) async fn former_events(
    worker: &WorkerCell,
    home: &Home,
    client: &Client,
    epoch: Epoch,
) -> bool {
    let is_wanted =
        |it: &mut Worker| is_connected_wanted(&mut it.cx, &mut it.homes, home.key, client);
    if !is_wanted(&mut worker.borrow_mut()) {
        return false;
    }
    let (shared, client_id, here) = (&home.shared, &client.client_id, worker.borrow().cx.id);
    let delivered = async {
        home.ports.former.events(client_id.clone(), epoch).await;
        home.events.delivered(client_id).await;
        // An event for a subscriber on this worker may still be in its mailbox.
        ask(&shared.workers[usize::from(here)], |_| ()).await;
    };
    // Box the wait, so that it does not enlarge the task of every connection.
    if Box::pin(timeout(EVENT_WAIT_MAX, delivered)).await.is_err() {
        shared.metrics.client_event_timeouts.inc();
        if let Some(suppressed) = shared.log_limit.allow() {
            tracing::warn!(?client_id, suppressed, "a client's events may arrive out of order");
        }
    }
    true
}
