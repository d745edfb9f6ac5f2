//! Testing a link's configuration: name, connection, TLS, login, subscription, handshake, one after
//! the other. Runs beside the link's actors with names of its own, so that a link that
//! works is not disturbed.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::ids::{NodeHash, PROBE_ACTOR};
use spanmq_link_protocol::message::{ActorInit, ControlOp, InitResult, PROTOCOL_VERSION};
use spanmq_link_protocol::mqtt::Remote;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_link_protocol::topics;

use crate::client::{Connection, Failed, Login, Opened, Packet, Purpose, Stage, millis, open};

/// For all steps, on top of their round trips.
pub(crate) const LIMIT: Duration = Duration::from_secs(10);

/// What the remote allows, from its CONNACK (W-6).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct PeerLimits {
    /// Unacknowledged messages.
    pub receive_maximum: u16,
    /// Bytes per packet; none = no limit named.
    pub maximum_packet_size: Option<u32>,
    /// Seconds, where the remote sets its own.
    pub server_keep_alive: Option<u16>,
    /// Highest QoS.
    pub maximum_qos: u8,
    /// Whether it keeps retained messages.
    pub retain_available: bool,
}

impl From<&Remote> for PeerLimits {
    fn from(remote: &Remote) -> Self {
        Self {
            receive_maximum: remote.receive_maximum.unwrap_or(u16::MAX),
            maximum_packet_size: remote.maximum_packet_size,
            server_keep_alive: remote.keepalive_s,
            maximum_qos: remote.maximum_qos,
            retain_available: remote.retain_available,
        }
    }
}

/// How far a test got.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProbeReport {
    /// Steps that worked, with milliseconds.
    pub done: Vec<(Stage, u64)>,
    /// The step that did not, with milliseconds and its reason.
    pub failed: Option<(Stage, u64, Reason)>,
    /// The remote's limits, once it has answered the login.
    pub limits: Option<PeerLimits>,
    /// What an MQTT link would have to do without.
    pub warnings: Vec<Reason>,
}

impl From<Failed> for ProbeReport {
    fn from(Failed { done, stage, took_ms, reason }: Failed) -> Self {
        Self { done, failed: Some((stage, took_ms, reason)), ..Self::default() }
    }
}

impl ProbeReport {
    pub(crate) fn stopped() -> Self {
        let reason = Reason::with_detail(ReasonWord::ConnectionLost, "this node is stopping");
        Self { done: Vec::new(), failed: Some((Stage::Dns, 0, reason)), ..Self::default() }
    }
}

pub(crate) async fn probe(link: Arc<LinkConfig>, cluster: &str, node: &str) -> ProbeReport {
    // The prefix stays, because rules of the remote look at it; the rest is nobody else's.
    let (hash, random) = (NodeHash::of(node), rand::random::<u32>());
    let client_id = format!("{}:probe:{}:{random:08x}", link.clientid, hash.as_str());
    let login = Login::link_protocol(&link, Arc::default(), client_id).within(LIMIT);
    let Opened { connection, remote, stages, .. } = match open(&login).await {
        Ok(opened) => opened,
        Err(failed) => return failed.into(),
    };
    let mut report =
        ProbeReport { done: stages, limits: Some((&remote).into()), ..ProbeReport::default() };
    let actor = format!("{PROBE_ACTOR}{node}");
    let mut step = (Stage::Suback, Instant::now());
    let asking = ask(&link, cluster, &actor, &connection, &mut step, &mut report.done);
    let result = tokio::time::timeout(login.time_left(), asking).await;
    let (stage, since) = step;
    match result {
        Ok(Ok(())) => report.done.push((stage, millis(since))),
        Ok(Err(reason)) => report.failed = Some((stage, millis(since), reason)),
        Err(_) => {
            let reason = ReasonWord::HandshakeTimeout.into();
            report.failed = Some((stage, millis(since), reason));
        }
    }
    connection.disconnect();
    report
}

/// The second half of W-7, with an actor of another name and without routes.
async fn ask(
    link: &LinkConfig,
    cluster: &str,
    actor: &str,
    connection: &Connection,
    step: &mut (Stage, Instant),
    done: &mut Vec<(Stage, u64)>,
) -> Result<(), Reason> {
    let answers = topics::response(cluster, actor);
    connection.subscribe(NonZeroU16::MIN, std::slice::from_ref(&answers), Purpose::Answers);
    let correlation = format!("{:016x}", rand::random::<u64>());
    loop {
        match connection.receive(1).await?.pop() {
            Some(Packet::Answer { codes, .. }) => {
                if let code @ 0x80.. = codes.first().copied().unwrap_or(0x80) {
                    let detail = format!("reason code {code:#04x}");
                    return Err(Reason::with_detail(ReasonWord::RespSubscriptionDenied, &detail));
                }
                done.push((step.0, millis(step.1)));
                *step = (Stage::Handshake, Instant::now());
                introduce(link, cluster, actor, connection, (&answers, &correlation))?;
            }
            Some(Packet::PubAck { code: 0x80.., .. }) => return Err(ReasonWord::AclDenied.into()),
            Some(Packet::Publish(Ok(message), _))
                if message.properties.correlation_data.as_deref()
                    == Some(correlation.as_bytes()) =>
            {
                return answer(message.payload);
            }
            _ => {}
        }
    }
}

fn introduce(
    link: &LinkConfig,
    cluster: &str,
    actor: &str,
    connection: &Connection,
    answer: (&str, &str),
) -> Result<(), Reason> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let init = ActorInit {
        actor: actor.to_owned(),
        incarnation: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
        target_cluster: link.name.clone(),
        protocol_version: PROTOCOL_VERSION,
    };
    connection.control(&topics::route(cluster), NonZeroU16::new(2), &init.encode(), Some(answer))
}

fn answer(payload: bytes::Bytes) -> Result<(), Reason> {
    match ControlOp::decode(payload, DecodeLimits::default()).map(|received| received.message) {
        Ok(ControlOp::ActorInitAck(ack)) => match ack.result {
            InitResult::Accepted { .. } => Ok(()),
            InitResult::Refused { reason } => Err(Reason::from_refusal(&reason)),
        },
        _ => {
            Err(Reason::with_detail(ReasonWord::ProtocolError, "the answer is no handshake answer"))
        }
    }
}
