//! The result of an authenticator.

use spanmq_access::Accepted;
use spanmq_reason_code::ReasonCode;

use super::services::Failure;

/// The decision of one authenticator, or of a chain of them, about a client. The codes are for
/// CONNACK.
pub(crate) enum AuthResult<T = Accepted> {
    Accepted(T),
    Denied(ReasonCode, String),
    Unknown(String),
    Failed(ReasonCode, String),
}

impl AuthResult {
    pub(crate) fn failed(service: &str, failure: &Failure) -> Self {
        let why = format!("{service}: {failure}");
        match failure {
            // Deny the login instead of trying the next authenticator, because a client could
            // provoke these two failures to bypass this one.
            Failure::Unsendable(_) => Self::Denied(ReasonCode::BAD_USER_NAME_OR_PASSWORD, why),
            Failure::Busy => Self::Denied(ReasonCode::SERVER_BUSY, why),
            _ => Self::Failed(ReasonCode::SERVER_UNAVAILABLE, why),
        }
    }
}
