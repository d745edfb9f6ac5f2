//! Lets an operator add or remove subscriptions on behalf of a client.

use spanmq_reason_code::ReasonCode;
use spanmq_session::SubscriptionOptions;
use tokio::sync::oneshot;

use super::BrokerHandle;
use crate::worker::handlers::{subscribe, unsubscribe};

impl BrokerHandle {
    /// Subscribes the client, and returns the SUBACK reason code once the route is visible. `None`
    /// if the session is not on this node.
    pub async fn subscribe_client(
        &self,
        client_id: &str,
        filter: String,
        options: SubscriptionOptions,
    ) -> Option<ReasonCode> {
        let (home, (reply, codes)) = (self.home_of(client_id)?, oneshot::channel());
        home.ask_session(&client_id.into(), move |worker, key| {
            worker.handle(key, |cx| subscribe::subscribe_for(cx, (filter, options), reply))
        })
        .await?;
        let code = codes.await.ok().and_then(|codes| codes.first().copied());
        Some(code.unwrap_or(ReasonCode::SERVER_UNAVAILABLE))
    }

    /// Unsubscribes the client and returns the UNSUBACK reason code. `None` if the session is not
    /// on this node.
    pub async fn unsubscribe_client(&self, client_id: &str, filter: String) -> Option<ReasonCode> {
        let home = self.home_of(client_id)?;
        home.ask_session(&client_id.into(), move |worker, key| {
            worker.handle(key, |cx| unsubscribe::unsubscribe_for(cx, &filter))?
        })
        .await?
    }
}
