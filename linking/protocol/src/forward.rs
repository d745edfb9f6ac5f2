//! One forwarding connection: what is sent when, what an answer means (docs/dev/link-protocol.md#forwarding).
//!
//! Decides the in-flight window, the order of first sends and of re-sends, the meaning of reason
//! codes (W-33), the watchdog (C-13) and reconnects. The buffer is the source of truth; the shell
//! reads it when asked and trims it when told.
//!
//! *Invariants*: items leave in the order of their fetch; a re-send starts at the oldest unacknowledged item;
//! an item is settled exactly once; the window is never larger than the remote allows.

mod machine;
mod pace;
#[cfg(test)]
mod tests;
pub(crate) mod window;

pub use machine::{Forwarder, payload_max};
pub use pace::{LATE, Pace};
pub use spanmq_queue::{EXPIRED, Outcome, TOO_LARGE};

use crate::config::DEFAULT_PRIORITY;
use crate::line::Progress;
use crate::message::Qos;
use crate::reason::Reason;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use strum::IntoStaticStr;

/// Pause between two attempts before jitter: with +10 % still below 1 s.
pub const RETRY_BASE: Duration = Duration::from_millis(900);
/// Shortest patience of the watchdog (C-13).
pub const WATCHDOG_MIN: Duration = Duration::from_secs(30);
/// A message is given up when it was unanswered on so many connections, and a later one was answered.
pub const SILENCES_MAX: u32 = 2;
/// The code of such a message in [`Outcome::Refused`]. MQTT does not use it.
pub const UNACKNOWLEDGED: u8 = 0xFD;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardSettings {
    /// `max_inflight` of the link, where 0 works as 1. None: as many as the path holds.
    pub max_inflight: Option<u16>,
    /// `retry_interval` of the link, for the watchdog.
    pub retry_interval: Duration,
    /// Topic of the carrier, for the packet size.
    pub topic: String,
    /// The buffer may find more urgent messages at any time. So the machine fetches only what it can
    /// send at once, and gives back what it holds when the connection breaks.
    pub has_classes: bool,
}

/// The traffic class of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassTag {
    /// Its position in `classes`. None: the default class.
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
    /// Unique in its buffer. Without classes, it grows with the order of publishing.
    pub seq: u64,
    /// QoS of the message; the carrier's is at most 1 (W-32).
    pub qos: Qos,
    #[debug("{} bytes", payload.len())]
    pub payload: Bytes,
    /// When it is too old to be sent; `None` = never.
    #[debug(skip)]
    pub expires_at: Option<Instant>,
    #[debug(skip)]
    pub class: ClassTag,
    /// A later message of its topic may have been sent before it.
    #[debug(skip)]
    pub may_be_overtaken: bool,
}

impl Item {
    /// Of the default class, and without expiry.
    pub fn new(seq: u64, qos: Qos, payload: Bytes) -> Self {
        let class = ClassTag::default();
        Self { seq, qos, payload, expires_at: None, class, may_be_overtaken: false }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    Tick,
    /// CONNACK 0.
    Connected {
        receive_maximum: Option<u16>,
        maximum_packet_size: Option<u32>,
    },
    /// The attempt failed, or the connection is gone.
    Lost(Reason),
    /// The buffer has items that were not fetched.
    Available,
    /// Answer to [`Command::Fetch`], in order; empty when there is nothing.
    Fetched(Vec<Item>),
    /// PUBACKs, or PUBRECs, that came together: sequence number and reason code.
    Acks(Vec<(u64, u8)>),
    Progress(Progress),
    /// TCP has acknowledged so many more messages of QoS 0.
    Departed(usize),
    /// Buffer, do not send.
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
    /// The remote takes no such packet: whoever published it should know. The item is settled next.
    TooLarge {
        item: Item,
        /// Bytes of the largest payload that it takes.
        payload_max: usize,
    },
    /// The remote has read this item and does not answer. It is sent again, or settled next.
    Unacknowledged {
        item: Item,
    },
    /// This item can leave the buffer.
    Settle {
        seq: u64,
        outcome: Outcome,
    },
    /// These items, in the order of their fetch, are to be fetched again.
    GiveBack(Vec<u64>),
    /// Every item below this sequence number is done and can leave the buffer.
    Trim {
        below: u64,
    },
    Close,
    Report {
        state: ConnectionState,
        reason: Option<Reason>,
        loud: bool,
    },
}

/// State of one connection of the pool.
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
