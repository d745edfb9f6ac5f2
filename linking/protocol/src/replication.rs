//! The downstream half of route replication: an actor announces our routes to the remote.
//!
//! Decides when to connect, handshake, bootstrap (send all routes), and send changes and heartbeats
//! (W-7, W-20…W-26). The shell owns the sockets, the timers, the set of local routes
//! ([`crate::interest`]) and the persistence of incarnations.
//!
//! *Invariants*: at most one route batch is unacknowledged; a delete stays pending until it is
//! acknowledged or a new incarnation starts; no route is sent before the handshake is accepted.

mod bootstrap;
mod machine;
mod state;
mod syncer;
#[cfg(test)]
mod tests;

pub use machine::Replication;
pub use syncer::Syncer;

use crate::line::Progress;
use crate::message::{RouteKey, RouteOp};
use crate::reason::Reason;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_reason_code::ReasonCode;
use std::time::{Duration, Instant};
use strum::IntoStaticStr;

/// Interval between heartbeats. After a reconnect, all routes are sent again if the remote's last
/// acknowledgement is older than this.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for the SUBACK, and again for the handshake response and its PUBACK (W-20). Three round
/// trips are added to it.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Timeout for the PUBACK of a route batch; it restarts while the connection makes progress.
pub const BATCH_ACK_LIMIT: Duration = Duration::from_secs(30);
/// Interval between the starts of two connection attempts, before jitter; with +10 % it is still
/// below 5 s.
pub const RETRY_BASE: Duration = Duration::from_millis(4_500);
/// Default of `links.resync_interval`: how often all routes are sent again.
pub const RESYNC_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of pending route changes; above it the actor starts a new incarnation (W-23).
pub const PENDING_KEYS_MAX: usize = 1_000_000;

/// The settings of one link's replication actor on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationSettings {
    /// Name of this cluster.
    pub local_cluster: String,
    /// Name of the remote cluster, the target of the handshake.
    pub remote_cluster: String,
    /// The actor's name, which is the name of this node.
    pub actor: String,
    /// Interval at which all routes are sent again, as a precaution; `None` turns that off.
    pub resync_interval: Option<Duration>,
    /// Period of heartbeats: a third of the remote's TTL. Default: [`HEARTBEAT_INTERVAL`].
    pub heartbeat_interval: Duration,
    /// Maximum number of pending route changes. Default: [`PENDING_KEYS_MAX`].
    pub pending_keys_max: usize,
}

/// Identifies a sent packet. The I/O code passes it back to the state machine with the packet's
/// PUBACK.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PacketToken(pub u64);

/// An input of the route replication state machine. After a new `Connect` command, the I/O code
/// that drives the machine must drop the events of older connections, which it recognises by their
/// attempt number.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A deadline passed, see [`Replication::next_deadline`].
    Tick,
    /// CONNACK 0 arrived, `round_trip` after CONNECT.
    Connected { maximum_packet_size: Option<u32>, round_trip: Duration },
    /// The connected remote is SpanMQ. Its 0x97 means a full route table, not a rate limit.
    RemoteIsSpanmq,
    /// The connection has sent or received data, which may extend a pending timeout.
    Progress(Progress),
    /// A client's SUBACK is waiting for pending route changes, so send them without delay.
    Awaited,
    /// A SUBACK arrived; a failure code is a refusal.
    SubAck { code: ReasonCode },
    /// The PUBACK for the packet with this token arrived.
    PubAck { token: PacketToken, code: ReasonCode },
    /// A PUBLISH arrived on our handshake response topic.
    Answer { correlation_data: Bytes, payload: Bytes },
    /// The connection attempt failed, or the connection was lost.
    Lost(Reason),
    /// Local routes changed.
    Routes(Vec<RouteOp>),
    /// All local routes, in response to [`Command::TakeSnapshot`].
    Snapshot(Vec<RouteKey>),
    /// The new incarnation, in response to [`Command::RenewIncarnation`].
    Incarnation(u64),
    /// The remote has sent its own handshake to this cluster, so its side of the link now exists.
    /// If it refused this node's handshake earlier, retry without waiting for the usual delay.
    RemoteSpoke,
    /// The remote may have changed its link to this cluster without closing the connection. Repeat
    /// the handshake to check that it still accepts this node.
    Doubt,
    /// The remote has asked for a bootstrap in its reply to a forwarding connection's handshake, which
    /// was sent at this time. It asks only once (W-13).
    Forgotten(Instant),
    /// The link is paused, disabled or deleted: close the connection and stop.
    Stop,
}

/// An action that the state machine asks its I/O code to perform. Actions are performed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Open a new connection. `attempt` increases with every connection.
    Connect {
        attempt: u64,
    },
    /// Subscribe to `topic` with QoS 1.
    Subscribe {
        topic: String,
    },
    Publish(Packet),
    /// Reply with an [`Event::Snapshot`] of the current local routes, before any later change.
    TakeSnapshot,
    /// Persist a new incarnation, max(now, last + 1), and reply with [`Event::Incarnation`] (W-11).
    RenewIncarnation,
    /// Close the connection.
    Close,
    /// Report that the actor's phase, or the reason for that phase, has changed. If `loud` is
    /// false, the report is routine or a repetition, and is logged at debug level.
    Report {
        phase: Phase,
        reason: Option<Reason>,
        loud: bool,
    },
}

/// A PUBLISH to the route topic. `Debug` shows the size of the payload only.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct Packet {
    /// Identifies the packet's PUBACK; `None` for QoS 0, which has none.
    pub token: Option<PacketToken>,
    pub topic: String,
    #[debug("{} bytes", payload.len())]
    pub payload: Bytes,
    /// The Response Topic and Correlation Data properties, which only a handshake has.
    pub answer: Option<(String, String)>,
}

/// The state of a replication actor, as shown in the link's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Phase {
    Connecting,
    Handshaking,
    Bootstrapping,
    Online,
    /// The remote is reachable, but refused the connection, the handshake or a route batch.
    Rejected,
    Disconnected,
    Disabled,
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Counters of one actor. `pending` is a gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicationCounters {
    pub sent_adds: u64,
    pub sent_deletes: u64,
    pub batches: u64,
    pub bootstraps: u64,
    pub last_bootstrap_ms: u64,
    pub pending: u64,
}
