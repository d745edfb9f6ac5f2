//! Publishes `disconnected` for the clients of a node that is gone.

use std::sync::Arc;

use serde_json::json;
use spanmq_session::{ProtocolVersion, Publisher};

use super::BrokerHandle;
use crate::clock::expiry_clock_ms;
use crate::ids::MessageIds;
use crate::ports::Done;
use crate::worker::events::{DISCONNECTED, for_links, message, topic};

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
