//! The MQTT reason codes that this crate returns (MQTT 5.0 §2.4). The shell maps them to its
//! codec's types; for MQTT 3.1.1 it closes the connection or sends nothing.

/// 0x82: the client violated the protocol.
pub const PROTOCOL_ERROR: u8 = 0x82;
/// 0x87: the client is not authorized.
pub const NOT_AUTHORIZED: u8 = 0x87;
/// 0x8A: the client is banned.
pub const BANNED: u8 = 0x8A;
/// 0x88: the node is stopping, or the cluster is unavailable.
pub const SERVER_UNAVAILABLE: u8 = 0x88;
/// 0x8E: another connection took this session over.
pub const SESSION_TAKEN_OVER: u8 = 0x8E;
/// 0x92: an answer to a packet id that is not in use.
pub const PACKET_ID_NOT_FOUND: u8 = 0x92;
/// 0x93: the client has more unfinished QoS 1 and 2 publishes than the Receive Maximum allows.
pub const RECEIVE_MAXIMUM_EXCEEDED: u8 = 0x93;
/// 0x94: alias 0 or above the maximum we announced.
pub const TOPIC_ALIAS_INVALID: u8 = 0x94;
/// 0x95: a packet above the maximum size.
pub const PACKET_TOO_LARGE: u8 = 0x95;
/// 0x97: a broker limit was reached.
pub const QUOTA_EXCEEDED: u8 = 0x97;

/// Whether a code reports a failure; such a PUBACK or PUBREC ends its flow [MQTT-4.4.0-2].
#[must_use]
pub const fn is_failure(code: u8) -> bool {
    code >= 0x80
}
