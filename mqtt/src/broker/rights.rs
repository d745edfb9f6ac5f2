//! Applies the access rules of single clients to their sessions.

use std::sync::Arc;

use super::BrokerHandle;
use crate::ports::Client;
use crate::worker::Worker;
use crate::worker::handlers::suspension;

impl BrokerHandle {
    /// Suspends and resumes the subscriptions of the affected clients (A7), in pages
    /// so that workers stay responsive.
    pub async fn recheck_clients(&self, is_affected: Arc<dyn Fn(&Client) -> bool + Send + Sync>) {
        let recheck = move |worker: &mut Worker, key| {
            is_affected(&worker.homes.slot(key)?.client)
                .then(|| worker.handle(key, suspension::recheck_session))
        };
        for home in self.served() {
            home.visit(recheck.clone()).await;
        }
    }

    /// A connected client as the access rules see it. `None` if its session is not on this node.
    pub async fn connected_client(&self, client_id: &str) -> Option<Client> {
        let client = |worker: &mut Worker, key| {
            worker
                .homes
                .slot(key)
                .filter(|it| it.conn.is_some())
                .map(|it| Client::clone(&it.client))
        };
        self.home_of(client_id)?.ask_session(&client_id.into(), client).await?
    }
}
