//! The terms of one connection, and the packets that a session sends on it.

use std::sync::Arc;

use crate::aliases::AliasesOut;
use crate::{
    AliasUse, AliasesIn, Limits, Message, ProtocolVersion, QoS, SessionExpiry, SubscriptionIds,
};

/// What a session knows of its present connection. All of it ends with the connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) version: ProtocolVersion,
    /// Flows that may be open towards the client: the smaller of its wish and ours.
    pub(crate) window_max: usize,
    /// Flows that the client may have open.
    pub(crate) receive_max: u16,
    pub(crate) packet_size_max: usize,
    pub(crate) aliases_out: AliasesOut,
    pub(crate) aliases_in: AliasesIn,
}

impl Connection {
    pub(crate) fn new(terms: &ConnectTerms, limits: &Limits) -> Self {
        let v5 = terms.version.is_v5();
        let aliases = if v5 { limits.topic_aliases_max } else { 0 };
        let packet_size_max = terms.packet_size_max.map_or(usize::MAX, |max| max as usize);
        Self {
            version: terms.version,
            window_max: usize::from(terms.receive_max.min(limits.in_flight_max).max(1)),
            receive_max: match terms.send_max {
                Some(max) if v5 => max,
                _ if v5 => limits.receive_max,
                _ => limits.receive_v3_max,
            },
            packet_size_max,
            aliases_out: AliasesOut::new(terms.topic_alias_max.min(aliases)),
            aliases_in: AliasesIn::new(aliases),
        }
    }
}

/// What the client said in CONNECT, as far as its session is concerned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectTerms {
    /// What it speaks.
    pub version: ProtocolVersion,
    /// Unacknowledged PUBLISH it takes (v5, absent is 65,535; 0 is a protocol error for the shell).
    pub receive_max: u16,
    /// Largest packet it takes (v5).
    pub packet_size_max: Option<u32>,
    /// Topic aliases it takes (v5).
    pub topic_alias_max: u16,
    /// Unacknowledged PUBLISH that it may send, if that is not what [`crate::Limits`] say (v5).
    pub send_max: Option<u16>,
    /// How long its session is to stay, already capped.
    pub expiry: SessionExpiry,
}

impl ConnectTerms {
    /// Those of a v3 client, or of a v5 client without properties.
    #[must_use]
    pub const fn plain(version: ProtocolVersion, expiry: SessionExpiry) -> Self {
        Self {
            version,
            receive_max: u16::MAX,
            packet_size_max: None,
            topic_alias_max: 0,
            send_max: None,
            expiry,
        }
    }
}

/// A packet that a session wants written.
#[derive(Debug, Clone, PartialEq)]
pub enum Outgoing {
    /// PUBLISH to the client.
    Publish(OutgoingPublish),
    /// PUBREL 0x00, sent again after a reconnect [MQTT-4.4.0-1].
    Pubrel {
        /// The flow it continues.
        packet_id: u16,
    },
}

/// Everything that a PUBLISH to one client has besides the shared message.
#[derive(Debug, Clone, PartialEq)]
pub struct OutgoingPublish {
    /// Topic, payload and properties.
    pub message: Arc<Message>,
    /// For QoS 1 and 2, else `None`.
    pub packet_id: Option<u16>,
    /// QoS of this delivery.
    pub qos: QoS,
    /// Retain flag of this delivery.
    pub retain: bool,
    /// Whether it may have been sent before [MQTT-3.3.1-1].
    pub dup: bool,
    /// Subscription identifiers (v5).
    pub subscription_ids: SubscriptionIds,
    /// Message expiry interval to send (v5); replaces that of the message.
    pub message_expiry: Option<u32>,
    /// Topic alias (v5).
    pub alias: AliasUse,
}
