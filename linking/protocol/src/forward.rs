//! One forwarding connection of a link: when to send messages, and how to handle acknowledgements
//! (docs/dev/link-protocol.md#forwarding).
//!
//! Decides the in-flight window, the order of sends and resends, the meaning of reason codes
//! (W-33), the acknowledgement watchdog (C-13) and reconnects. The buffer is the source of truth;
//! the shell reads and removes its items as the commands direct.
//!
//! *Invariants*: items are sent in fetch order; a resend starts at the oldest unacknowledged item;
//! an item is settled (gets its final outcome) exactly once; the window is never larger than the
//! remote allows.

mod machine;
mod pace;
#[cfg(test)]
mod tests;
pub(crate) mod window;

pub use machine::{Forwarder, payload_max};
pub use pace::{LATE, Pace};
pub use spanmq_queue::{EXPIRED, Outcome};

use crate::config::DEFAULT_PRIORITY;
use crate::line::Progress;
use crate::message::Qos;
use crate::reason::Reason;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_reason_code::ReasonCode;
use std::time::{Duration, Instant};
use strum::IntoStaticStr;

/// Interval between connection attempts, before jitter; with +10 % it is still below 1 s.
pub const RETRY_BASE: Duration = Duration::from_millis(900);
/// Minimum time to wait for the acknowledgement of a message before reconnecting (C-13).
pub const WATCHDOG_MIN: Duration = Duration::from_secs(30);
/// A message is dropped after it has stayed unacknowledged on this many connections although a
/// later message was acknowledged.
pub const SILENCES_MAX: u32 = 2;
/// The code in [`Outcome::Refused`] for a message that the remote never acknowledged. It is not an
/// MQTT reason code.
pub const UNACKNOWLEDGED: ReasonCode = ReasonCode::new(0xFD);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardSettings {
    /// The link's `max_inflight`, where 0 counts as 1. `None`: the window adapts to the network
    /// path.
    pub max_inflight: Option<u16>,
    /// The link's `retry_interval`. It is the acknowledgement timeout if it exceeds `WATCHDOG_MIN`.
    pub retry_interval: Duration,
    /// Topic of the PUBLISH packets that wrap forwarded messages; needed to compute their size.
    pub topic: String,
    /// Whether the link has classes, so that more urgent messages may be queued at any time. If so,
    /// the forwarder reads from the buffer only what it can send at once, and returns messages
    /// without a final outcome to the buffer when the connection breaks.
    pub has_classes: bool,
}

/// The traffic class of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassTag {
    /// The index in the link's `classes`; `None` for the default class.
    pub position: Option<u8>,
    pub priority: u8,
}

impl Default for ClassTag {
    fn default() -> Self {
        Self { position: None, priority: DEFAULT_PRIORITY }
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
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    Tick,
    /// The remote accepted the connection (CONNACK 0).
    Connected {
        receive_maximum: Option<u16>,
        maximum_packet_size: Option<u32>,
    },
    /// The connection attempt failed, or the connection was lost.
    Lost(Reason),
    /// The buffer has items that were not fetched.
    Available,
    /// The items read for [`Command::Fetch`], in order; empty if the buffer has no more.
    Fetched(Vec<Item>),
    /// PUBACKs or PUBRECs that arrived together, as (sequence number, reason code).
    Acks(Vec<(u64, ReasonCode)>),
    Progress(Progress),
    /// TCP has acknowledged the bytes of this many more QoS 0 messages.
    Departed(usize),
    /// Stop sending; messages accumulate in the buffer.
    Pause,
    Resume,
    Stop,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    Connect {
        attempt: u64,
    },
    /// Read up to `count` items after the last fetched one.
    Fetch {
        count: usize,
    },
    /// Send one item; `resend` when it was sent before.
    Publish {
        item: Item,
        carrier_qos: Qos,
        resend: bool,
    },
    /// Report that the item exceeds the remote's packet size limit. A `Settle` command drops it
    /// next.
    TooLarge {
        item: Item,
        /// The largest payload that the remote accepts, in bytes.
        payload_max: usize,
    },
    /// Report that the remote has read this item without acknowledging it. The item is then resent
    /// or dropped.
    Unacknowledged {
        item: Item,
    },
    /// The item has its final outcome and can be removed from the buffer.
    Settle {
        seq: u64,
        outcome: Outcome,
    },
    /// Return the messages with these sequence numbers, listed in the order in which they were
    /// read, to the buffer so that they are read again.
    GiveBack(Vec<u64>),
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
