//! Packets from clients as plain values, the same for all versions.

use std::fmt;
use std::num::NonZeroU16;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Properties, QoS, SubscriptionOptions};

use super::Version;

/// A decoded client packet other than PUBLISH, which borrows from the read buffer (see `publish`).
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Packet {
    Connect(Box<Connect>),
    PubAck(Ack),
    PubRec(Ack),
    PubRel(Ack),
    PubComp(Ack),
    Subscribe(Subscribe),
    Unsubscribe { id: NonZeroU16, filters: Vec<String> },
    PingReq,
    Disconnect { code: ReasonCode, session_expiry_secs: Option<u32> },
    Auth,
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ack {
    pub(crate) id: NonZeroU16,
    pub(crate) code: ReasonCode,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subscribe {
    pub(crate) id: NonZeroU16,
    /// The filters as sent; the topic crate validates them later. The options of each filter
    /// include the packet's subscription identifier.
    pub(crate) filters: Vec<(String, SubscriptionOptions)>,
    /// Set if another cluster asks about retained messages instead of subscribing.
    pub(crate) query: Option<(QueryKind, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryKind {
    Digest,
    Fetch,
}

/// A password, masked in `Debug` output (A9).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Password(pub(crate) Bytes);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Connect {
    pub(crate) version: Version,
    /// Whether the client is another broker's bridge, which forwards its own clients' messages.
    pub(crate) is_bridge: bool,
    pub(crate) clean_start: bool,
    /// Keep-alive in seconds; 0 disables it.
    pub(crate) keep_alive: u16,
    /// The client ID as sent; if it is empty, the server assigns one.
    pub(crate) client_id: String,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<Password>,
    pub(crate) will: Option<Will>,
    /// Session Expiry Interval; 0 if absent. Before 5.0 it is derived from `clean_start`.
    pub(crate) session_expiry_secs: u32,
    pub(crate) receive_max: Option<u16>,
    pub(crate) max_packet_size: Option<u32>,
    pub(crate) topic_alias_max: u16,
    pub(crate) request_problem_info: bool,
    pub(crate) request_response_info: bool,
    /// Enhanced authentication is not supported, so a CONNECT with a method is refused with 0x8C.
    pub(crate) has_auth_method: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Will {
    pub(crate) topic: String,
    pub(crate) payload: Bytes,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) delay_secs: u32,
    pub(crate) properties: Properties,
}
