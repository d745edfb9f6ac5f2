//! Why a CONNECT is refused: a reason code for the client, and an explanation for the operator.

use std::borrow::Cow;

use spanmq_reason_code::ReasonCode;

/// The refusal of a well-formed CONNECT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The MQTT 5.0 reason code for CONNACK.
    pub(crate) code: ReasonCode,
    /// The explanation for the log.
    pub(crate) why: Cow<'static, str>,
    /// The reason string of CONNACK.
    pub(crate) reason_string: Option<&'static str>,
}

impl Refusal {
    pub(crate) fn new(code: ReasonCode, why: impl Into<Cow<'static, str>>) -> Self {
        Self { code, why: why.into(), reason_string: None }
    }
}

impl From<ReasonCode> for Refusal {
    fn from(code: ReasonCode) -> Self {
        let why = match code {
            ReasonCode::CLIENT_IDENTIFIER_NOT_VALID => {
                "the client id is longer than mqtt.max_clientid_len"
            }
            ReasonCode::BAD_USER_NAME_OR_PASSWORD => {
                "an unknown user name, a wrong password, or missing credentials"
            }
            ReasonCode::NOT_AUTHORIZED => "the session of this client id belongs to another user",
            ReasonCode::SERVER_UNAVAILABLE => {
                "the cluster did not record the session in time: it is overloaded, or has no majority"
            }
            ReasonCode::SERVER_BUSY => "the node is busy",
            ReasonCode::BANNED => "banned",
            ReasonCode::BAD_AUTHENTICATION_METHOD => "the authentication method is not supported",
            ReasonCode::TOPIC_NAME_INVALID => {
                "the topic of the will is longer or deeper than allowed"
            }
            ReasonCode::QUOTA_EXCEEDED => "the will is too large",
            ReasonCode::RETAIN_NOT_SUPPORTED => {
                "the will has the retain flag, but mqtt.retain_available is off"
            }
            ReasonCode::QOS_NOT_SUPPORTED => "the will has a QoS above mqtt.max_qos_allowed",
            ReasonCode::USE_ANOTHER_SERVER => "the node is drained",
            _ => "",
        };
        Self::new(code, why)
    }
}
