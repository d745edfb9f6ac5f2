//! The result of an authenticator.

use spanmq_access::Accepted;

use super::services::Failure;

pub(crate) const SERVER_UNAVAILABLE: u8 = 0x88;
pub(crate) const SERVER_BUSY: u8 = 0x89;

/// The decision of one authenticator, or of a chain of them, about a client. The numbers are
/// CONNACK reason codes.
pub(crate) enum AuthResult<T = Accepted> {
    Accepted(T),
    Denied(u8, String),
    Unknown(String),
    Failed(u8, String),
}

impl AuthResult {
    pub(crate) fn failed(service: &str, failure: &Failure) -> Self {
        let why = format!("{service}: {failure}");
        match failure {
            // Deny outright: a client could provoke these two failures to bypass the service.
            Failure::Unsendable(_) => Self::Denied(BAD_LOGIN, why),
            Failure::Busy => Self::Denied(SERVER_BUSY, why),
            _ => Self::Failed(SERVER_UNAVAILABLE, why),
        }
    }
}

/// CONNACK code: bad user name or password.
pub(crate) const BAD_LOGIN: u8 = 0x86;
