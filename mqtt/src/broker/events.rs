//! Publishes `disconnected` events for the clients of a failed node.

use std::sync::Arc;

use serde_json::json;
use spanmq_session::{ProtocolVersion, Publisher};

use super::BrokerHandle;
use crate::clock::expiry_clock_ms;
use crate::ids::MessageIds;
use crate::ports::Done;
use crate::worker::events::{DISCONNECTED, for_links, message, topic};

/// A connection that was lost when its node failed, as recorded in the session directory.
#[derive(Debug, Clone)]
pub struct LostClient {
    /// Name of the node that served the connection.
    pub node: Arc<str>,
    /// Client ID.
    pub client_id: Arc<str>,
    /// The authenticated identity that owns the session.
    pub principal: Arc<str>,
}

impl BrokerHandle {
    /// Publishes `disconnected` events on behalf of the failed node that served these clients.
    pub fn announce_lost(&self, clients: &[LostClient]) {
        let shared = self.shared();
        let (mut ids, now_ms) = (MessageIds::new(), expiry_clock_ms());
        let (mut messages, mut forwards) = (Vec::new(), Vec::new());
        for client in clients {
            let username = shared.ports.authenticate.username(&client.principal);
            let fields = json!({
                "clientid": client.client_id,
                "username": username.as_deref().unwrap_or("undefined"),
                "protocol": "mqtt",
                "reason": "node_down",
                "disconnected_at": now_ms,
                "ts": now_ms,
            });
            if shared.config.client_events.disconnected {
                let topic = topic(&client.node, &client.client_id, "disconnected");
                messages.extend(topic.map(|topic| message(topic, &fields, &mut ids)));
            }
            let publisher = Publisher { username, peer: None, version: ProtocolVersion::V5 };
            let event = || (client.node.clone(), client.client_id.clone(), publisher, fields);
            forwards.extend(for_links(&*shared.ports.link_out, DISCONNECTED, event, &mut ids));
        }
        self.publish(messages, Done::ignore());
        if !forwards.is_empty() {
            shared.ports.link_out.append(forwards, Done::ignore());
        }
    }
}
