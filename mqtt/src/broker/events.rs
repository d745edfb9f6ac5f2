//! Publishes `disconnected` events for the clients of a failed node, and waits for those of clients
//! that have connected to another home.

use std::sync::Arc;

use serde_json::json;
use spanmq_session::{Message, ProtocolVersion, Publisher};
use spanmq_state::Epoch;

use super::BrokerHandle;
use super::home::HomeHandle;
use crate::clock::expiry_clock_ms;
use crate::ids::MessageIds;
use crate::ports::Done;
use crate::worker::event_order::EVENT_WAIT_MAX;
use crate::worker::events::{DISCONNECTED, for_links, message, topic};
use crate::worker::shared::Shared;
use crate::worker::source::Source;
use crate::worker::throttle::read_rest_within;
use crate::worker::{Worker, lane_of};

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

impl HomeHandle {
    /// Closes the client's connection if it is older than `epoch`, and waits until its
    /// `disconnected` event is delivered, for [`EVENT_WAIT_MAX`] at most.
    pub async fn finish_connection(&self, client_id: &Arc<str>, epoch: Epoch) {
        let home = self.home();
        let finished = async {
            // Wait for a CONNECT in progress, which may be the connection to close.
            let claim = home.clients.claim(client_id.clone()).await;
            // Leave time to close a connection whose input does not end.
            read_rest_within(home, client_id, epoch, EVENT_WAIT_MAX / 2).await;
            let close = move |worker: &mut Worker, key| {
                if worker.homes.slot(key).is_some_and(|it| it.conn.is_some()) {
                    worker.forget_older(key, epoch);
                }
            };
            home.ask_session(client_id, close).await;
            drop(claim);
            home.events.delivered(client_id).await;
        };
        // Ignore a timeout: the new connection has stopped waiting by then, and logs that.
        let _ = tokio::time::timeout(EVENT_WAIT_MAX, finished).await;
    }

    /// As [`BrokerHandle::announce_lost`], for the clients of this home's former primary.
    pub fn announce_lost(&self, clients: &[LostClient]) {
        let home = self.home();
        let messages = lost_events(&home.shared, clients);
        if let Some(lane) = messages.first().map(|first| lane_of(&first.from)) {
            home.shared.publish(Source::new(home.key, lane), messages, Done::ignore());
        }
    }
}

impl BrokerHandle {
    /// Publishes `disconnected` events on behalf of the failed node that served these clients.
    pub fn announce_lost(&self, clients: &[LostClient]) {
        self.publish(lost_events(self.shared(), clients), Done::ignore());
    }
}

/// Sends the events to the links, and returns those for subscribers.
fn lost_events(shared: &Shared, clients: &[LostClient]) -> Vec<Arc<Message>> {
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
    if !forwards.is_empty() {
        shared.ports.link_out.append(forwards, Done::ignore());
    }
    messages
}
