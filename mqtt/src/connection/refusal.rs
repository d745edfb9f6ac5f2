//! Why a CONNECT is refused: a reason code for the client, and an explanation for the operator.

use std::borrow::Cow;

/// The refusal of a well-formed CONNECT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The MQTT 5.0 reason code for CONNACK.
    pub(crate) code: u8,
    /// The explanation for the log.
    pub(crate) why: Cow<'static, str>,
    /// The reason string of CONNACK.
    pub(crate) reason_string: Option<&'static str>,
}

impl Refusal {
    pub(crate) fn new(code: u8, why: impl Into<Cow<'static, str>>) -> Self {
        Self { code, why: why.into(), reason_string: None }
    }
}

impl From<u8> for Refusal {
    fn from(code: u8) -> Self {
        let why = match code {
            0x85 => "the client id is longer than mqtt.max_clientid_len",
            0x86 => "an unknown user name, a wrong password, or missing credentials",
            0x87 => "the session of this client id belongs to another user",
            0x88 => "the node is stopping, or the cluster has no majority",
            0x89 => "the node is busy",
            0x8A => "banned",
            0x8C => "the authentication method is not supported",
            0x90 => "the topic of the will is longer or deeper than allowed",
            0x97 => "the will is too large",
            0x9A => "the will has the retain flag, but mqtt.retain_available is off",
            0x9B => "the will has a QoS above mqtt.max_qos_allowed",
            0x9C => "the node is drained",
            _ => "",
        };
        Self::new(code, why)
    }
}
