//! One forwarding connection of a cluster link (docs/dev/link-protocol.md#forwarding).
//!
//! Decides the in-flight window, the meaning of reason codes (W-33), the acknowledgement watchdog
//! (C-13), reconnects, and when the remote's half is checked (W-37). The [send engine](crate::send) decides which messages are sent.
//!
//! *Invariants*: each message that was sent gets exactly one answer; the window is never larger than
//! the remote allows.

mod confirmation;
mod machine;
mod pace;
#[cfg(test)]
mod tests;
pub(crate) mod window;

pub use confirmation::{Check, RemoteKind, Verdict};
pub use machine::{Forwarder, payload_max};
pub use pace::{LATE, Pace};

use crate::config::DEFAULT_PRIORITY;
use crate::line::Progress;
use crate::message::Qos;
use crate::reason::Reason;
use crate::send::Answer;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_reason_code::ReasonCode;
use std::time::{Duration, Instant};
use strum::IntoStaticStr;

/// The CONNACK user property with which a node announces that it answers [`Check::Ping`], and that it
/// acknowledges no message while its half of the link is disabled.
pub const PING_OFFER: (&str, &str) = ("spanmq-link-ping", "1");
/// The PUBACK code for a ping while the receiver's half of the link is disabled or missing.
pub const PING_REFUSED: ReasonCode = ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR;
/// Interval between connection attempts, before jitter; with +10 % it is still below 1 s.
pub const RETRY_BASE: Duration = Duration::from_millis(900);
/// Minimum time to wait for the acknowledgement of a message before reconnecting (C-13).
pub const WATCHDOG_MIN: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardSettings {
    /// The link's `max_inflight`, where 0 counts as 1. `None`: the window adapts to the network
    /// path.
    pub max_inflight: Option<u16>,
    /// The link's `retry_interval`. It is the acknowledgement timeout if it exceeds `WATCHDOG_MIN`.
    pub retry_interval: Duration,
}

/// The traffic class of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassTag {
    /// The index in the link's `classes`; `None` for the default class.
    pub position: Option<u8>,
    pub priority: u8,
    /// Whether the class has `live_first`, and the message is part of its backlog.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deferred: bool,
}

impl Default for ClassTag {
    fn default() -> Self {
        Self { position: None, priority: DEFAULT_PRIORITY, is_deferred: false }
    }
}

/// One buffered message, encoded. `Debug` shows the size of the payload only.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct Item {
    /// Sequence number, unique within the buffer. Without classes, it increases in publish order.
    pub seq: u64,
    /// QoS of the message. The PUBLISH that wraps it on the link has at most QoS 1 (W-32).
    pub qos: Qos,
    #[debug("{} bytes", payload.len())]
    pub payload: Bytes,
    /// Expiry time, after which the message is not sent; `None` if it never expires.
    #[debug(skip)]
    pub expires_at: Option<Instant>,
    #[debug(skip)]
    pub class: ClassTag,
    /// Whether a newer message with the same topic may have been sent before this one.
    #[debug(skip)]
    pub may_be_overtaken: bool,
    /// Whether the message is known to have the retain flag. That is not stored in its header.
    pub is_retained: bool,
    /// Whether the message is part of a backlog, or was read from disk at the start.
    pub has_waited: bool,
    /// When the message was buffered. The clock's steps since then move its times.
    #[debug(skip)]
    pub buffered_ms: u64,
    /// The time by which the message is compared with the marks of link backlogs.
    #[debug(skip)]
    pub order_ms: u64,
}

impl Item {
    /// Creates an item of the default class that never expires.
    pub fn new(seq: u64, qos: Qos, payload: Bytes) -> Self {
        let class = ClassTag::default();
        Self {
            seq,
            qos,
            payload,
            expires_at: None,
            class,
            may_be_overtaken: false,
            is_retained: false,
            has_waited: false,
            buffered_ms: u64::MAX,
            order_ms: 0,
        }
    }
}

/// What the forwarding connections need to know about the link's replication actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ActorState {
    /// The remote refuses the actor, because its half is disabled or missing. The actor then does the
    /// retries.
    pub is_refused: bool,
    /// The actor has yet to present its incarnation to the remote.
    pub is_incarnation_new: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    Tick,
    /// The remote accepted the connection (CONNACK 0).
    Connected {
        receive_maximum: Option<u16>,
        kind: RemoteKind,
        round_trip: Duration,
    },
    /// The result of [`Command::Check`].
    Checked(Verdict),
    /// The link's replication actor has a new result or incarnation.
    Replication(ActorState),
    /// The link waits until no message is in flight, to add connections.
    Draining,
    /// The connection attempt failed, or the connection was lost.
    Lost(Reason),
    /// PUBACKs or PUBRECs that arrived together, as (sequence number, reason code).
    Acks(Vec<(u64, ReasonCode)>),
    Progress(Progress),
    Stop,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    Connect {
        attempt: u64,
    },
    /// Ask whether the remote's half works, and reply with [`Event::Checked`]. This replaces any
    /// earlier check.
    Check(Check),
    /// Report that 0x10 counts as final, because the remote does not permit the check.
    Unconfirmed(Reason),
    /// Pass these answers to the send engine.
    Settle(Vec<(u64, Answer)>),
    /// Report that the remote has read this message without acknowledging it.
    Unacknowledged {
        seq: u64,
    },
    Close,
    Report {
        state: ConnectionState,
        reason: Option<Reason>,
        loud: bool,
    },
}

/// The state of one of the parallel connections over which a link forwards messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ConnectionState {
    Connecting,
    Connected,
    Disconnected,
    Stopped,
}

/// Counters of one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ForwardCounters {
    pub success: u64,
    pub failed: u64,
    pub expired: u64,
    pub retried: u64,
    pub late_reply: u64,
    pub bytes: u64,
    pub reconnects: u64,
}
