//! Reasons for rejecting a packet, and the reason codes sent to the client.

use spanmq_reason_code::ReasonCode;

/// A packet that violates MQTT or a broker limit. The connection is closed with
/// [`BadPacket::code`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadPacket {
    /// The bytes cannot be read as the packet they claim to be (MQTT 5.0 §4.13, 0x81).
    #[error("malformed packet: {0}")]
    Malformed(&'static str),
    /// The packet is well formed, but violates the protocol (0x82).
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    /// The fixed header announces more than the limit allows (L1, 0x95).
    #[error("packet of {announced} bytes exceeds the limit of {limit}")]
    TooLarge { announced: u32, limit: u32 },
    /// The topic of a PUBLISH or will has wildcards, is empty or too long (0x90).
    #[error("cannot publish: {0}")]
    TopicName(&'static str),
    /// A topic alias is outside of 1…maximum, or was never set (0x94).
    #[error("topic alias {0} is out of range or unknown")]
    TopicAlias(u16),
    /// CONNECT has an unsupported protocol level (CONNACK 0x84, 3.1.1: 1).
    #[error("protocol level {0} is not supported")]
    Version(u8),
    /// A client id that is not allowed (0x85, 3.1.1: 2).
    #[error("client id: {0}")]
    ClientId(&'static str),
}

impl BadPacket {
    /// The MQTT 5.0 reason code; CONNACK and DISCONNECT share these values.
    pub(crate) fn code(self) -> ReasonCode {
        match self {
            Self::Malformed(_) => ReasonCode::MALFORMED_PACKET,
            Self::Protocol(_) => ReasonCode::PROTOCOL_ERROR,
            Self::TooLarge { .. } => ReasonCode::PACKET_TOO_LARGE,
            Self::TopicName(_) => ReasonCode::TOPIC_NAME_INVALID,
            Self::TopicAlias(_) => ReasonCode::TOPIC_ALIAS_INVALID,
            Self::Version(_) => ReasonCode::UNSUPPORTED_PROTOCOL_VERSION,
            Self::ClientId(_) => ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
        }
    }
}
