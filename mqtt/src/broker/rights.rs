//! Applies the access rules of single clients to their sessions.

use std::sync::Arc;

use super::BrokerHandle;
use crate::ports::Client;
use crate::worker::ask;

impl BrokerHandle {
    /// Removes the subscriptions of the affected clients that are no longer allowed (A7), in pages
    /// so that workers stay responsive.
    pub async fn recheck_clients(&self, is_affected: Arc<dyn Fn(&Client) -> bool + Send + Sync>) {
        for mailbox in &self.all_workers() {
            for page in 0.. {
                let is_affected = is_affected.clone();
                let checked = ask(mailbox, move |worker| worker.recheck_page(page, &*is_affected));
                if checked.await != Some(true) {
                    break;
                }
            }
        }
    }

    /// A connected client as the access rules see it. `None` if its session is not on this node.
    pub async fn connected_client(&self, client_id: &str) -> Option<Client> {
        let shared = self.holder_of(client_id);
        let place = shared.clients.place(client_id)?;
        let mailbox = &shared.workers[usize::from(place.worker)];
        ask(mailbox, move |worker| worker.connected_client(place.key)).await?
    }
}
