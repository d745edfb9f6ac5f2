//! Applies the access rules of single clients to their sessions.

use std::sync::Arc;
use std::time::Duration;

use super::BrokerHandle;
use crate::ports::Client;
use crate::worker::Worker;
use crate::worker::handlers::suspension;

/// The longest wait for routes, so that a lost quorum does not hold up the next change of the rules.
const ROUTES_WAIT_MAX: Duration = Duration::from_secs(2);

impl BrokerHandle {
    /// Suspends and resumes the subscriptions of the affected clients (A7), in pages
    /// so that workers stay responsive. Waits until all nodes route to the resumed ones.
    pub async fn recheck_clients(&self, is_affected: Arc<dyn Fn(&Client) -> bool + Send + Sync>) {
        let recheck = move |worker: &mut Worker, key| {
            is_affected(&worker.homes.slot(key)?.client)
                .then(|| worker.handle(key, suspension::recheck_session))??
        };
        let mut resumed = Vec::new();
        for home in self.served() {
            resumed.extend(home.visit(recheck.clone()).await);
        }
        let routed = async {
            for each in resumed {
                drop(each.await);
            }
        };
        drop(tokio::time::timeout(ROUTES_WAIT_MAX, routed).await);
    }

    /// Disconnects the affected clients whose user was removed, and applies the rules to former
    /// superusers, in pages so that workers stay responsive.
    pub async fn recheck_logins(&self, is_affected: Arc<dyn Fn(&Client) -> bool + Send + Sync>) {
        let recheck = move |worker: &mut Worker, key| {
            is_affected(&worker.homes.slot(key)?.client).then(|| worker.recheck_login(key))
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
