//! Client events: `$SYS/brokers/NODE/clients/ID/connected` and `…/disconnected`, in EMQX's JSON.
//!
//! The node that serves the session publishes them, and they are routed through the cluster like any
//! QoS 0 message. A node that only relays the connection publishes nothing.
//!
//! Links to HTTP and Kafka get the same events directly, at QoS 1, with the fields of EMQX's webhooks.

pub(super) mod markers;

use std::sync::Arc;

use serde_json::{Value, json};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{CloseCause, Message, Publisher, QoS};
use spanmq_topic::{TopicName, is_discouraged};

use super::context::WorkerCx;
use super::mail::{HomeKey, SlotKey};
use super::partition::Partitions;
use super::source::Source;
use super::{Close, CloseReason, lane_of};
use crate::ids::MessageIds;
use crate::ports::{Client, LinkForward, LinkOut, Ports};

/// The pseudo-topics that a link's configuration lists in order to forward client connect and
/// disconnect events.
const CONNECTED: &str = "$events/client_connected";
pub const DISCONNECTED: &str = "$events/client_disconnected";

/// Whether a subscriber or a link wants the `connected` event of this client.
pub(crate) fn is_connected_wanted(
    worker: &mut WorkerCx,
    homes: &mut Partitions,
    home: HomeKey,
    client: &Client,
) -> bool {
    !worker.shared.ports.link_out.of_event(CONNECTED).is_empty()
        || worker.shared.config.client_events.connected
            && subscribed_topic(worker, homes, (home, client), "connected").is_some()
}

/// Gives the `connected` event to the links that want it. Returns the event to publish, if it has a
/// subscriber.
pub(super) fn connected(
    worker: &mut WorkerCx,
    homes: &mut Partitions,
    key: SlotKey,
    clean_start: bool,
) -> Option<(Arc<Message>, Source)> {
    let slot = homes.slot(key)?;
    let conn = slot.conn.as_ref()?;
    let (client, at_ms, keepalive) = (slot.client.clone(), conn.connected_at_ms, conn.keep_alive_s);
    let expiry_s = u64::from(slot.session.meta().expiry.interval());
    let fields = |expiry: u64| {
        let mut fields = describe(&client, at_ms);
        fields["connack"] = 0.into();
        fields["keepalive"] = keepalive.into();
        fields["clean_start"] = clean_start.into();
        fields["expiry_interval"] = expiry.into();
        fields
    };
    if let Some(forward) = link_event(worker, CONNECTED, &client, || fields(expiry_s)) {
        worker.outbox.link(forward, None);
    }
    if !worker.shared.config.client_events.connected {
        return None;
    }
    // The event has the session expiry interval in milliseconds, as in EMQX 5.
    let event =
        sys_event(worker, homes, "connected", (key.home, &client), || fields(expiry_s * 1_000))?;
    Some((event, Source::new(key.home, lane_of(&client.client_id))))
}

/// Gives the `disconnected` event to the links that want it. If anybody wants it, returns an open
/// ticket that tracks it for `event_order`, and the event to route if it has a subscriber.
pub(super) fn disconnected(
    worker: &mut WorkerCx,
    homes: &mut Partitions,
    home: HomeKey,
    client: &Client,
    connected_at_ms: u64,
    close: Close,
) -> Option<(u32, Option<Arc<Message>>)> {
    let fields = || {
        let mut fields = describe(client, connected_at_ms);
        fields["reason"] = reason(close, client).into();
        fields["disconnected_at"] = fields["ts"].clone();
        fields
    };
    let for_links = link_event(worker, DISCONNECTED, client, fields);
    let is_enabled = worker.shared.config.client_events.disconnected;
    let event = is_enabled
        .then(|| sys_event(worker, homes, "disconnected", (home, client), fields))
        .flatten();
    if event.is_none() && for_links.is_none() {
        return None;
    }
    let delivered = homes.get(home)?.cx.shared.events.begin(client.client_id.clone());
    let ticket = worker.tickets.open_single(delivered);
    if let Some(forward) = for_links {
        worker.tickets.hold(ticket);
        worker.outbox.link(forward, Some(ticket));
    }
    Some((ticket, event))
}

/// Builds an event for its `$SYS` topic, if that has a subscriber.
fn sys_event(
    worker: &mut WorkerCx,
    homes: &mut Partitions,
    event: &str,
    (home, client): (HomeKey, &Client),
    fields: impl FnOnce() -> Value,
) -> Option<Arc<Message>> {
    let topic = subscribed_topic(worker, homes, (home, client), event)?;
    Some(message(topic, &fields(), &mut worker.ids))
}

/// Builds an event for the links that forward it, if there are any.
fn link_event(
    worker: &mut WorkerCx,
    topic: &str,
    client: &Client,
    fields: impl FnOnce() -> Value,
) -> Option<LinkForward> {
    let Ports { link_out, identity, .. } = &worker.shared.ports;
    let event = || (identity.name.clone(), client.client_id.clone(), client.publisher(), fields());
    for_links(&**link_out, topic, event, &mut worker.ids)
}

/// Returns the topic of a client event, or `None` if nobody in the cluster subscribes to it, so
/// that the caller can skip building the JSON.
fn subscribed_topic(
    worker: &mut WorkerCx,
    homes: &mut Partitions,
    (home, client): (HomeKey, &Client),
    event: &str,
) -> Option<TopicName> {
    let topic = topic(&worker.shared.ports.identity.name, &client.client_id, event)?;
    let targets = worker.scratch.targets.get_or_insert_default();
    worker.routes.targets(&topic, targets);
    let is_routed = !targets.nodes.is_empty() || !targets.groups.is_empty();
    (is_routed || homes.get_mut(home)?.cx.view.workers(&topic) != 0).then_some(topic)
}

/// Maximum number of client ID characters in an event's topic. The payload has the full ID.
const ID_CHARS_MAX: usize = 1_024;

/// Builds an event's topic. Wildcards are legal in client IDs but not in topic names, so they are
/// percent-encoded. So are control characters, on which a subscriber may close its connection.
pub(crate) fn topic(node: &str, client_id: &str, event: &str) -> Option<TopicName> {
    let mut topic = String::with_capacity(128);
    topic.extend(["$SYS/brokers/", node, "/clients/"]);
    for letter in client_id.chars().take(ID_CHARS_MAX) {
        if matches!(letter, '+' | '#') || is_discouraged(letter) {
            topic
                .extend(letter.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("%{byte:02X}")));
        } else {
            topic.push(letter);
        }
    }
    topic.extend(["/", event]);
    TopicName::new(topic).ok()
}

/// The JSON fields common to the `connected` and `disconnected` events.
pub(crate) fn describe(client: &Client, connected_at_ms: u64) -> Value {
    let mut attributes = client.grant.as_ref().map(|grant| grant.client_attrs().clone());
    attributes.iter_mut().for_each(|all| all.retain(|name, _| !name.starts_with('\0')));
    let mut fields = json!({
        "clientid": client.client_id,
        "username": client.username.as_deref().unwrap_or("undefined"),
        "ipaddress": client.peer.map(|peer| peer.ip().to_canonical()),
        "sockport": client.listener_port,
        "protocol": "mqtt",
        "proto_name": client.version.name(),
        "proto_ver": client.version.level(),
        "client_attrs": attributes.unwrap_or_default(),
        "connected_at": connected_at_ms,
        "ts": spanmq_clock::timestamp_ms(),
    });
    if client.has_unverified_username() {
        fields["username_verified"] = false.into();
    }
    fields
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
        CloseReason::Protocol if close.code == Some(ReasonCode::NOT_AUTHORIZED) => "not_authorized",
        CloseReason::Protocol => "protocol_error",
        CloseReason::TooLarge => "frame_too_large",
        CloseReason::Slow => "quota_exceeded",
        CloseReason::V3Refusal | CloseReason::Panic => "internal_error",
        CloseReason::Deposed | CloseReason::Isolated | CloseReason::Planned => {
            "server_shutting_down"
        }
    }
}

pub(crate) fn message(topic: TopicName, payload: &Value, ids: &mut MessageIds) -> Arc<Message> {
    Arc::new(Message {
        retain: false,
        ..crate::worker::sys_topics::message(topic, payload.to_string(), ids)
    })
}

/// Builds a client event for the links that forward it, if there are any. `event` returns the node
/// name, client ID, publisher and JSON fields.
pub(crate) fn for_links(
    links: &dyn LinkOut,
    topic: &str,
    event: impl FnOnce() -> (Arc<str>, Arc<str>, Publisher, Value),
    ids: &mut MessageIds,
) -> Option<LinkForward> {
    let links = Some(links.of_event(topic)).filter(|links| !links.is_empty())?;
    let (node, from, publisher, mut fields) = event();
    let object = fields.as_object_mut()?;
    let timestamp = object.shift_remove("ts");
    object.retain(|name, _| {
        !["connack", "ipaddress", "protocol", "sockport"].contains(&name.as_str())
    });
    object.extend(publisher.peer.map(|peer| {
        let peer = std::net::SocketAddr::new(peer.ip().to_canonical(), peer.port());
        ("peername".to_owned(), json!(peer))
    }));
    (fields["timestamp"], fields["node"]) = (json!(timestamp), json!(node));
    let message = super::sys_topics::message(TopicName::new(topic).ok()?, fields.to_string(), ids);
    let lane = lane_of(&from);
    let message = Message { qos: QoS::AtLeastOnce, retain: false, from, publisher, ..message };
    Some(LinkForward { message: Arc::new(message), links: links.into(), lane })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_control_characters_of_a_client_id_are_encoded_in_the_topic() {
        let topic = topic("n1", "é+#\u{85}\r\n", "connected").unwrap();
        assert_eq!(topic.as_str(), "$SYS/brokers/n1/clients/é%2B%23%C2%85%0D%0A/connected");
    }
}
