//! What an authenticator decides.

use spanmq_access::Accepted;

use super::services::Failure;

pub(crate) const SERVER_UNAVAILABLE: u8 = 0x88;
pub(crate) const SERVER_BUSY: u8 = 0x89;

/// What one authenticator, or a run of them, makes of a client. Numbers are CONNACK codes.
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
            // A client could cause these two in order to get past the service.
            Failure::Unsendable(_) => Self::Denied(BAD_LOGIN, why),
            Failure::Busy => Self::Denied(SERVER_BUSY, why),
            _ => Self::Failed(SERVER_UNAVAILABLE, why),
        }
    }
}

/// CONNACK code: bad user name or password.
pub(crate) const BAD_LOGIN: u8 = 0x86;
