//! Client events: `$SYS/brokers/NODE/clients/ID/connected` and `…/disconnected`, in EMQX's JSON.
//!
//! The node that serves the session publishes them, and they are routed through the cluster like any
//! QoS 0 message. A node that only relays the connection publishes nothing.

use std::sync::Arc;

use serde_json::{Value, json};
use spanmq_session::{CloseCause, Message};
use spanmq_topic::TopicName;

use super::mail::SlotKey;
use super::{Close, CloseReason, Worker, lane_of};
use crate::clock::expiry_clock_ms;
use crate::ids::MessageIds;
use crate::ports::Client;

impl Worker {
    pub(super) fn announce_connected(&mut self, key: SlotKey, clean_start: bool) {
        let slot = self.slots.get(key).filter(|_| self.shared.config.client_events.connected);
        let Some(client) = slot.map(|slot| slot.client.clone()) else { return };
        let Some(topic) = self.subscribed_topic(&client, "connected") else { return };
        let Some(slot) = self.slots.get(key) else { return };
        let Some(conn) = &slot.conn else { return };
        let mut payload = describe(&client, conn.connected_at_ms);
        payload["connack"] = 0.into();
        payload["keepalive"] = conn.keep_alive_s.into();
        payload["clean_start"] = clean_start.into();
        // In milliseconds, as EMQX 5 publishes it.
        payload["expiry_interval"] =
            (u64::from(slot.session.meta().expiry.interval()) * 1_000).into();
        let message = message(topic, &payload, &mut self.ids);
        self.publish(&message, lane_of(&client.client_id), None);
    }

    pub(super) fn announce_disconnected(
        &mut self,
        client: &Client,
        connected_at_ms: u64,
        close: Close,
    ) {
        if !self.shared.config.client_events.disconnected {
            return;
        }
        let Some(topic) = self.subscribed_topic(client, "disconnected") else { return };
        let mut payload = describe(client, connected_at_ms);
        payload["reason"] = reason(close, client).into();
        payload["disconnected_at"] = payload["ts"].clone();
        let message = message(topic, &payload, &mut self.ids);
        self.publish(&message, lane_of(&client.client_id), None);
    }

    /// The topic of an event, if it has a subscriber anywhere: without one, no JSON is built.
    fn subscribed_topic(&mut self, client: &Client, event: &str) -> Option<TopicName> {
        let topic = topic(&self.shared.ports.identity.name, &client.client_id, event)?;
        let targets = &mut self.scratch.targets;
        self.routes.targets(&topic, targets);
        let is_routed = !targets.nodes.is_empty() || !targets.groups.is_empty();
        (is_routed || self.view.workers(&topic) != 0).then_some(topic)
    }
}

/// Characters of a client ID in the topic; the payload has all of it.
const ID_CHARS_MAX: usize = 1_024;

/// Wildcards are legal in client IDs but not in topic names, so they are percent-encoded.
pub(crate) fn topic(node: &str, client_id: &str, event: &str) -> Option<TopicName> {
    let mut topic = String::with_capacity(128);
    topic.extend(["$SYS/brokers/", node, "/clients/"]);
    for letter in client_id.chars().take(ID_CHARS_MAX) {
        match letter {
            '+' => topic.push_str("%2B"),
            '#' => topic.push_str("%23"),
            _ => topic.push(letter),
        }
    }
    topic.extend(["/", event]);
    TopicName::new(topic).ok()
}

/// The fields that both events have.
pub(crate) fn describe(client: &Client, connected_at_ms: u64) -> Value {
    let attributes = client.grant.as_ref().map(|grant| grant.client_attrs().clone());
    json!({
        "clientid": client.client_id,
        "username": client.username.as_deref().unwrap_or("undefined"),
        "ipaddress": client.peer.map(|peer| peer.ip().to_canonical()),
        "sockport": client.listener_port,
        "protocol": "mqtt",
        "proto_name": client.version.name(),
        "proto_ver": client.version.level(),
        "client_attrs": attributes.unwrap_or_default(),
        "connected_at": connected_at_ms,
        "ts": expiry_clock_ms(),
    })
}

pub(crate) fn reason(close: Close, client: &Client) -> &'static str {
    match close.reason {
        CloseReason::Disconnect => "normal",
        CloseReason::Gone if client.listener.starts_with("ssl:") => "ssl_closed",
        CloseReason::Gone => "tcp_closed",
        CloseReason::KeepAlive => "keepalive_timeout",
        CloseReason::TakenOver if close.cause == CloseCause::TakenOverClean => "discarded",
        CloseReason::TakenOver => "takenover",
        CloseReason::Kicked => "kicked",
        CloseReason::Banned => "banned",
        CloseReason::Expired => "expired",
        CloseReason::Protocol if close.code == Some(0x87) => "not_authorized",
        CloseReason::Protocol => "protocol_error",
        CloseReason::TooLarge => "frame_too_large",
        CloseReason::Slow => "quota_exceeded",
        CloseReason::V3Refusal => "internal_error",
        CloseReason::Shutdown => "server_shutting_down",
    }
}

pub(crate) fn message(topic: TopicName, payload: &Value, ids: &mut MessageIds) -> Arc<Message> {
    Arc::new(Message {
        retain: false,
        ..crate::worker::sys_topics::message(topic, payload.to_string(), ids)
    })
}
