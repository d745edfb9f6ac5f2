//! Publishes `disconnected` for the clients of a node that is gone.

use std::sync::Arc;

use serde_json::json;

use super::BrokerHandle;
use crate::clock::expiry_clock_ms;
use crate::ids::MessageIds;
use crate::ports::Done;
use crate::worker::events::{message, topic};

/// A connection that ended with its node, as the session directory knows it.
#[derive(Debug, Clone)]
pub struct LostClient {
    /// Name of the node that served it.
    pub node: Arc<str>,
    /// Client ID.
    pub client_id: Arc<str>,
    /// Owner of its session.
    pub principal: Arc<str>,
}

impl BrokerHandle {
    /// Publishes `disconnected` for clients whose own node could not.
    pub fn announce_lost(&self, clients: &[LostClient]) {
        let shared = self.shared();
        if !shared.config.client_events.disconnected {
            return;
        }
        let (mut ids, now_ms) = (MessageIds::new(), expiry_clock_ms());
        let messages = clients.iter().filter_map(|client| {
            let username = shared.ports.authenticate.username(&client.principal);
            let payload = json!({
                "clientid": client.client_id,
                "username": username.as_deref().unwrap_or("undefined"),
                "protocol": "mqtt",
                "reason": "node_down",
                "disconnected_at": now_ms,
                "ts": now_ms,
            });
            Some(message(
                topic(&client.node, &client.client_id, "disconnected")?,
                &payload,
                &mut ids,
            ))
        });
        self.publish(messages.collect(), Done::ignore());
    }
}
