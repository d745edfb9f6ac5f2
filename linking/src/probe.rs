//! Tests a link's configuration step by step: DNS, TCP, TLS, login, subscription and handshake. The
//! test uses its own client ID and actor name, so it does not disturb a running link.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::ids::{self, NodeHash, PROBE_ACTOR};
use spanmq_link_protocol::mqtt::Remote;
use spanmq_link_protocol::reason::{Reason, ReasonWord};

use crate::client::{Connection, Failed, Login, Opened, Stage, millis, open};
use crate::handshake::Handshake;

/// Overall timeout of a link test, excluding network round trips.
pub(crate) const LIMIT: Duration = Duration::from_secs(10);

/// The limits that the remote announced in its CONNACK (W-6).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct PeerLimits {
    /// Maximum number of unacknowledged messages.
    pub receive_maximum: u16,
    /// Maximum packet size in bytes. `None` if the remote announced no limit.
    pub maximum_packet_size: Option<u32>,
    /// The keep-alive interval in seconds, if the remote overrides ours.
    pub server_keep_alive: Option<u16>,
    /// The highest QoS that the remote supports.
    pub maximum_qos: u8,
    /// Whether the remote supports retained messages.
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

/// The result of a link test.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProbeReport {
    /// The steps that succeeded, each with its duration in milliseconds.
    pub done: Vec<(Stage, u64)>,
    /// The step that failed, with its duration in milliseconds and the reason.
    pub failed: Option<(Stage, u64, Reason)>,
    /// The remote's limits, if a CONNACK was received.
    pub limits: Option<PeerLimits>,
    /// Problems that do not fail the test, such as features that the remote lacks.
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
    // Keep the client ID prefix, which the remote's access rules match on, and add a unique suffix.
    let client_id =
        ids::probe(&link.clientid, &NodeHash::of(node), rand::random_range(1..u32::MAX));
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

/// The last steps of a link test: subscribes to the response topic and performs the link handshake
/// (W-7). It uses its own actor name and sends no routes, so a running link is not disturbed.
async fn ask(
    link: &LinkConfig,
    cluster: &str,
    actor: &str,
    connection: &Connection,
    step: &mut (Stage, Instant),
    done: &mut Vec<(Stage, u64)>,
) -> Result<(), Reason> {
    let (names, identity) = ((cluster, link.name.as_str()), (actor, spanmq_clock::wall_ms()));
    let mut handshake = Handshake::begin(connection, names, identity, actor, NonZeroU16::MIN);
    loop {
        for packet in connection.receive(1).await? {
            if handshake.receive(connection, &packet)?.is_some() {
                return Ok(());
            }
        }
        if handshake.is_subscribed() && step.0 == Stage::Suback {
            done.push((step.0, millis(step.1)));
            *step = (Stage::Handshake, Instant::now());
        }
    }
}
