//! A simulated EMQX cluster in the downstream role: it connects to a SpanMQ node.

use std::time::Duration;

use anyhow::{Context, bail};
use spanmq_link_protocol::ids::{NodeHash, forwarder, routesync};
use spanmq_link_protocol::message::{
    ActorInit, ControlOp, Heartbeat, InitResult, MessageRecord, PROTOCOL_VERSION, RouteBatch,
    RouteKey, RouteOp,
};
use spanmq_link_protocol::term::{DecodeLimits, compress_when_smaller};
use spanmq_link_protocol::topics;

use spanmq_test_client::{Client, Connect, Packet, Property};

use crate::Profile;

/// The property IDs of Response-Topic, Correlation-Data and Session-Expiry-Interval.
const RESPONSE_TOPIC: u8 = 0x08;
const CORRELATION_DATA: u8 = 0x09;
const SESSION_EXPIRY: u8 = 0x11;

/// The SpanMQ node's reply to a link handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InitReply {
    Result(InitResult),
    /// The node sent DISCONNECT with this reason code instead of a handshake result.
    Disconnected(u8),
}

/// The route replication connection of one simulated EMQX node.
pub struct Downstream {
    profile: Profile,
    cluster: String,
    actor: String,
    target: String,
    prefix: String,
    port: u16,
    client: Client,
    requests: u32,
    incarnation: u64,
}

impl Downstream {
    /// Connects to the SpanMQ cluster `target` as the only node of `cluster`, and subscribes to its
    /// response topic.
    ///
    /// # Errors
    /// When the connection or the subscription is refused.
    pub fn connect(
        profile: Profile,
        port: u16,
        cluster: &str,
        target: &str,
    ) -> anyhow::Result<Self> {
        let actor = format!("emqx@{cluster}.example");
        let prefix = format!("clink-{cluster}-");
        let mut connect = Connect::new(&routesync(&prefix, &NodeHash::of(&actor)));
        if profile.keeps_session() {
            connect.resume = true;
            connect = connect.property(Property::Four(SESSION_EXPIRY, 60));
        }
        let (mut client, _) = Client::connect(port, &connect)?;
        client.subscribe(&topics::response(cluster, &actor), 1)?;
        let (cluster, target) = (cluster.to_owned(), target.to_owned());
        Ok(Self {
            profile,
            cluster,
            actor,
            target,
            prefix,
            port,
            client,
            requests: 0,
            incarnation: 0,
        })
    }

    /// Sends the link handshake and waits for the reply, which may arrive before or after the
    /// PUBACK.
    ///
    /// # Errors
    /// When neither a reply nor a DISCONNECT arrives in time.
    pub fn handshake(&mut self, incarnation: u64) -> anyhow::Result<InitReply> {
        self.incarnation = incarnation;
        self.requests += 1;
        let correlation = format!("{:016x}", self.requests).into_bytes();
        let init = ActorInit {
            actor: self.actor.clone(),
            incarnation,
            target_cluster: self.target.clone(),
            protocol_version: PROTOCOL_VERSION,
        };
        let with = [
            Property::Text(RESPONSE_TOPIC, topics::response(&self.cluster, &self.actor)),
            Property::Binary(CORRELATION_DATA, correlation.clone()),
        ];
        let topic = topics::route(&self.cluster);
        self.client.send_publish(&topic, &init.encode(), 1, false, &with)?;
        loop {
            match self.client.receive(Duration::from_secs(15))? {
                Some(Packet::Publish { id, properties, payload, .. }) => {
                    self.client.send_packet(0x40, &id.to_be_bytes())?;
                    if !properties
                        .contains(&Property::Binary(CORRELATION_DATA, correlation.clone()))
                    {
                        continue;
                    }
                    let limits = DecodeLimits::default();
                    match ControlOp::decode(payload.into(), limits)?.message {
                        ControlOp::ActorInitAck(ack) => return Ok(InitReply::Result(ack.result)),
                        other => bail!("{other:?} instead of a handshake reply"),
                    }
                }
                Some(Packet::Disconnect { code, .. }) => return Ok(InitReply::Disconnected(code)),
                Some(_) => {}
                None => bail!("closed without DISCONNECT"),
            }
        }
    }

    /// Reports the routes of one subscription, which are its intersections with the link's topics.
    /// The oldest simulated EMQX releases report only the first intersection.
    ///
    /// # Errors
    /// When no PUBACK arrives.
    pub fn subscribe(&mut self, intersections: &[&str], id: &str) -> anyhow::Result<u8> {
        let keys = intersections.iter().map(|filter| RouteKey::new(filter, id)).collect();
        let keys = self.profile.reported(keys);
        let ops = keys.iter().map(|key| RouteOp::add(&key.filter, &key.id)).collect();
        self.routes(ops)
    }

    /// Sends one batch of route operations, and returns the reason code of its PUBACK.
    ///
    /// # Errors
    /// When no PUBACK arrives.
    pub fn routes(&mut self, ops: Vec<RouteOp>) -> anyhow::Result<u8> {
        let batch = RouteBatch { actor: self.actor.clone(), incarnation: self.incarnation, ops };
        let payload = ControlOp::Route(batch).encode();
        self.client.publish(&topics::route(&self.cluster), &payload, 1)
    }

    /// Like `routes`, but compresses the batch as newer EMQX releases do (W-50).
    ///
    /// # Errors
    /// When no PUBACK arrives.
    pub fn compressed_routes(&mut self, ops: Vec<RouteOp>) -> anyhow::Result<u8> {
        let batch = RouteBatch { actor: self.actor.clone(), incarnation: self.incarnation, ops };
        let payload = compress_when_smaller(ControlOp::Route(batch).encode());
        self.client.publish(&topics::route(&self.cluster), &payload, 1)
    }

    /// Sends a heartbeat at QoS 0.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn heartbeat(&mut self) -> anyhow::Result<()> {
        let beat = Heartbeat { actor: self.actor.clone(), incarnation: self.incarnation };
        let topic = topics::route(&self.cluster);
        self.client.send_publish(&topic, &beat.encode(), 0, false, &[]).map(|_| ())
    }

    /// Publishes an invalid `payload` to the route topic, and returns the reason code of the
    /// resulting DISCONNECT.
    ///
    /// # Errors
    /// When the connection stays open, or closes without a DISCONNECT.
    pub fn send_garbage(&mut self, payload: &[u8]) -> anyhow::Result<u8> {
        self.client.send_publish(&topics::route(&self.cluster), payload, 1, false, &[])?;
        let last = self.client.expect_close(Duration::from_secs(15))?;
        let disconnect = last.into_iter().find_map(|packet| match packet {
            Packet::Disconnect { code, .. } => Some(code),
            _ => None,
        });
        disconnect.context("closed without DISCONNECT")
    }

    /// Forwards messages over a new forwarder connection, and returns the reason codes of their
    /// acknowledgements.
    ///
    /// # Errors
    /// When the connection is refused or a publish is not acknowledged.
    pub fn forward(&self, records: &[MessageRecord]) -> anyhow::Result<Vec<u8>> {
        let client_id = forwarder(&self.prefix, &NodeHash::of(&self.actor), 1);
        let mut client = Client::simple(self.port, &client_id)?;
        let topic = topics::message(&self.cluster);
        let send = |record: &MessageRecord| {
            let qos = self.profile.hop_qos(record.qos);
            client.publish(&topic, &self.profile.encode(record), qos)
        };
        records.iter().map(send).collect()
    }
}
