//! Lets an operator add or remove subscriptions on behalf of a client.

use spanmq_reason_code::ReasonCode;
use spanmq_session::SubscriptionOptions;
use tokio::sync::oneshot;

use super::BrokerHandle;
use crate::worker::ask;

impl BrokerHandle {
    /// Subscribes the client, and returns the SUBACK reason code once the route is visible. `None`
    /// if the session is not on this node.
    pub async fn subscribe_client(
        &self,
        client_id: &str,
        filter: String,
        options: SubscriptionOptions,
    ) -> Option<ReasonCode> {
        let (shared, (reply, codes)) = (self.holder_of(client_id), oneshot::channel());
        let place = shared.clients.place(client_id)?;
        ask(&shared.workers[usize::from(place.worker)], move |worker| {
            worker.subscribe_for(place.key, (filter, options), reply)
        })
        .await?;
        let code = codes.await.ok().and_then(|codes| codes.first().copied());
        Some(code.unwrap_or(ReasonCode::SERVER_UNAVAILABLE))
    }

    /// Unsubscribes the client and returns the UNSUBACK reason code. `None` if the session is not
    /// on this node.
    pub async fn unsubscribe_client(&self, client_id: &str, filter: String) -> Option<ReasonCode> {
        let shared = self.holder_of(client_id);
        let place = shared.clients.place(client_id)?;
        ask(&shared.workers[usize::from(place.worker)], move |worker| {
            worker.unsubscribe_for(place.key, &filter)
        })
        .await?
    }
}
