//! The reason codes of MQTT 5.0 (§2.4), as one type for the broker, its peers and its links.
//!
//! The packet codecs convert them from and to bytes, and to the return codes of MQTT 3.1.1.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::fmt;

use serde::{Deserialize, Serialize};

/// An MQTT 5.0 reason code. The default is [`Self::SUCCESS`].
///
/// Every byte is a valid value, because other brokers send codes that the specification does not
/// list. It is formatted and serialized exactly like its byte, which the formats between nodes
/// depend on.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[repr(transparent)]
pub struct ReasonCode(u8);

/// The codes of MQTT 5.0 §2.4, under their names there. The name of 0x00 depends on the packet.
impl ReasonCode {
    pub const SUCCESS: Self = Self(0x00);
    pub const NORMAL_DISCONNECTION: Self = Self(0x00);
    pub const GRANTED_QOS_0: Self = Self(0x00);
    pub const GRANTED_QOS_1: Self = Self(0x01);
    pub const GRANTED_QOS_2: Self = Self(0x02);
    pub const DISCONNECT_WITH_WILL_MESSAGE: Self = Self(0x04);
    pub const NO_MATCHING_SUBSCRIBERS: Self = Self(0x10);
    pub const NO_SUBSCRIPTION_EXISTED: Self = Self(0x11);
    pub const CONTINUE_AUTHENTICATION: Self = Self(0x18);
    pub const REAUTHENTICATE: Self = Self(0x19);
    pub const UNSPECIFIED_ERROR: Self = Self(0x80);
    pub const MALFORMED_PACKET: Self = Self(0x81);
    pub const PROTOCOL_ERROR: Self = Self(0x82);
    pub const IMPLEMENTATION_SPECIFIC_ERROR: Self = Self(0x83);
    pub const UNSUPPORTED_PROTOCOL_VERSION: Self = Self(0x84);
    pub const CLIENT_IDENTIFIER_NOT_VALID: Self = Self(0x85);
    pub const BAD_USER_NAME_OR_PASSWORD: Self = Self(0x86);
    pub const NOT_AUTHORIZED: Self = Self(0x87);
    pub const SERVER_UNAVAILABLE: Self = Self(0x88);
    pub const SERVER_BUSY: Self = Self(0x89);
    pub const BANNED: Self = Self(0x8A);
    pub const SERVER_SHUTTING_DOWN: Self = Self(0x8B);
    pub const BAD_AUTHENTICATION_METHOD: Self = Self(0x8C);
    pub const KEEP_ALIVE_TIMEOUT: Self = Self(0x8D);
    pub const SESSION_TAKEN_OVER: Self = Self(0x8E);
    pub const TOPIC_FILTER_INVALID: Self = Self(0x8F);
    pub const TOPIC_NAME_INVALID: Self = Self(0x90);
    pub const PACKET_IDENTIFIER_IN_USE: Self = Self(0x91);
    pub const PACKET_IDENTIFIER_NOT_FOUND: Self = Self(0x92);
    pub const RECEIVE_MAXIMUM_EXCEEDED: Self = Self(0x93);
    pub const TOPIC_ALIAS_INVALID: Self = Self(0x94);
    pub const PACKET_TOO_LARGE: Self = Self(0x95);
    pub const MESSAGE_RATE_TOO_HIGH: Self = Self(0x96);
    pub const QUOTA_EXCEEDED: Self = Self(0x97);
    pub const ADMINISTRATIVE_ACTION: Self = Self(0x98);
    pub const PAYLOAD_FORMAT_INVALID: Self = Self(0x99);
    pub const RETAIN_NOT_SUPPORTED: Self = Self(0x9A);
    pub const QOS_NOT_SUPPORTED: Self = Self(0x9B);
    pub const USE_ANOTHER_SERVER: Self = Self(0x9C);
    pub const SERVER_MOVED: Self = Self(0x9D);
    pub const SHARED_SUBSCRIPTIONS_NOT_SUPPORTED: Self = Self(0x9E);
    pub const CONNECTION_RATE_EXCEEDED: Self = Self(0x9F);
    pub const MAXIMUM_CONNECT_TIME: Self = Self(0xA0);
    pub const SUBSCRIPTION_IDENTIFIERS_NOT_SUPPORTED: Self = Self(0xA1);
    pub const WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED: Self = Self(0xA2);
}

impl ReasonCode {
    /// Creates a reason code from its byte value. Usable in constants.
    #[must_use]
    #[inline]
    pub const fn new(byte: u8) -> Self {
        Self(byte)
    }

    /// Whether the code reports a failure, as all from 0x80 up do.
    #[must_use]
    #[inline]
    pub const fn is_failure(self) -> bool {
        self.0 >= 0x80
    }
}

impl From<u8> for ReasonCode {
    #[inline]
    fn from(byte: u8) -> Self {
        Self(byte)
    }
}

impl From<ReasonCode> for u8 {
    #[inline]
    fn from(code: ReasonCode) -> Self {
        code.0
    }
}

impl fmt::Debug for ReasonCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl fmt::Display for ReasonCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::LowerHex for ReasonCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl fmt::UpperHex for ReasonCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::UpperHex::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> impl Iterator<Item = (u8, ReasonCode)> {
        (0..=u8::MAX).map(|byte| (byte, byte.into()))
    }

    #[test]
    fn every_byte_converts_to_a_reason_code_and_back() {
        assert!(all().all(|(byte, code)| u8::from(code) == byte));
    }

    #[test]
    fn reason_codes_from_0x80_up_are_failures() {
        assert!(!ReasonCode::default().is_failure() && !ReasonCode::new(0x7F).is_failure());
        assert!(ReasonCode::UNSPECIFIED_ERROR.is_failure() && ReasonCode::new(0xFF).is_failure());
    }

    #[test]
    fn reason_code_is_formatted_like_a_plain_u8() {
        for (byte, code) in all() {
            assert_eq!(
                format!("{code} {code:?} {code:#04x} {code:02X}"),
                format!("{byte} {byte:?} {byte:#04x} {byte:02X}")
            );
        }
    }

    #[test]
    fn reason_code_is_serialized_like_a_plain_u8() {
        let config = bincode::config::standard();
        for (byte, code) in all() {
            assert_eq!(bincode::serde::encode_to_vec(code, config).unwrap(), [byte]);
            assert_eq!(serde_json::to_string(&code).unwrap(), byte.to_string());
            assert_eq!(serde_json::from_str::<ReasonCode>(&byte.to_string()).unwrap(), code);
        }
    }
}
