//! The negotiated parameters of a connection, and the packets that a session sends on it.

use std::sync::Arc;

use crate::aliases::AliasesOut;
use crate::{
    AliasUse, AliasesIn, Limits, Message, ProtocolVersion, QoS, RegionRank, SessionExpiry,
    SubscriptionIds,
};

/// The most bytes by which a Message Expiry Interval enlarges a packet, with the longer length fields.
const EXPIRY_BYTES: usize = 7;

/// The per-connection state of a session, discarded when the connection ends.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) version: ProtocolVersion,
    /// Maximum in-flight messages to the client: the lower of its Receive Maximum and our limit.
    pub(crate) window_max: usize,
    /// Maximum unacknowledged QoS 1 and 2 publishes from the client.
    pub(crate) receive_max: u16,
    pub(crate) packet_size_max: usize,
    pub(crate) max_age_s: Option<u32>,
    pub(crate) region: RegionRank,
    pub(crate) aliases_out: AliasesOut,
    pub(crate) aliases_in: AliasesIn,
    /// Whether earlier packets may be waiting for the journal. A QoS 0 message then gets no topic
    /// alias, so that it can overtake them.
    pub(crate) is_held: bool,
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
            packet_size_max: packet_size_max
                .saturating_sub(terms.max_age_s.map_or(0, |_| EXPIRY_BYTES)),
            max_age_s: terms.max_age_s,
            region: terms.region,
            aliases_out: AliasesOut::new(terms.topic_alias_max.min(aliases)),
            aliases_in: AliasesIn::new(aliases),
            is_held: false,
        }
    }
}

/// The parameters from a client's CONNECT that affect its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectTerms {
    /// The client's MQTT version.
    pub version: ProtocolVersion,
    /// The client's Receive Maximum (v5; 65,535 if absent). The shell rejects 0 as a protocol
    /// error.
    pub receive_max: u16,
    /// The client's Maximum Packet Size (v5).
    pub packet_size_max: Option<u32>,
    /// The client's Topic Alias Maximum (v5).
    pub topic_alias_max: u16,
    /// Overrides [`crate::Limits`] for how many unacknowledged publishes the client may send (v5).
    pub send_max: Option<u16>,
    /// The age at which messages for this client expire, unless they are sent as retained. The client
    /// gets the rest as their expiry interval, which is 0 in a late retransmission.
    pub max_age_s: Option<u32>,
    /// Selects the packet IDs of QoS 2 messages to a client that may change region.
    pub region: RegionRank,
    /// The session expiry, already capped to the configured maximum.
    pub expiry: SessionExpiry,
}

impl ConnectTerms {
    /// The parameters of a v3 client, or of a v5 client that sends no CONNECT properties.
    #[must_use]
    pub const fn plain(version: ProtocolVersion, expiry: SessionExpiry) -> Self {
        Self {
            version,
            receive_max: u16::MAX,
            packet_size_max: None,
            topic_alias_max: 0,
            send_max: None,
            max_age_s: None,
            region: RegionRank::ONLY,
            expiry,
        }
    }
}

/// A packet that the shell must write to the client.
#[derive(Debug, Clone, PartialEq)]
pub enum Outgoing {
    /// PUBLISH to the client.
    Publish(OutgoingPublish),
    /// PUBREL 0x00, sent again after a reconnect [MQTT-4.4.0-1].
    Pubrel {
        /// The packet ID of the QoS 2 flow.
        packet_id: u16,
    },
}

/// A PUBLISH to one client: the message, plus the fields that are specific to this delivery.
#[derive(Debug, Clone, PartialEq)]
pub struct OutgoingPublish {
    /// Topic, payload and properties.
    pub message: Arc<Message>,
    /// The packet ID for QoS 1 and 2; `None` for QoS 0.
    pub packet_id: Option<u16>,
    /// QoS of this delivery.
    pub qos: QoS,
    /// Retain flag of this delivery.
    pub retain: bool,
    /// The DUP flag: the packet may have been sent before [MQTT-3.3.1-1].
    pub dup: bool,
    /// Subscription identifiers (v5).
    pub subscription_ids: SubscriptionIds,
    /// Message expiry interval to send (v5); replaces that of the message.
    pub message_expiry: Option<u32>,
    /// Topic alias (v5).
    pub alias: AliasUse,
}
