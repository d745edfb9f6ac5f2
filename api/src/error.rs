//! Error responses: `{"code", "message"}` with an HTTP status.

use actix_web::http::StatusCode;
use actix_web::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use actix_web::{HttpResponse, ResponseError};
use serde_json::json;

use crate::ports::{ClusterChangeError, CommitError, NoQuorum};

/// Maximum size of a message, which may quote the request.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// An error response to the caller.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{code}: {message}")]
pub(crate) struct ApiError {
    pub(crate) status: u16,
    pub(crate) code: &'static str,
    pub(crate) message: String,
    /// Value of the `Retry-After` header in seconds, for 429 and 503.
    pub(crate) retry_after_s: Option<u64>,
    /// Whether the request may have had its effect. The body then has `"outcome": "unknown"`.
    is_uncertain: bool,
}

pub(crate) type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    pub(crate) fn new(status: u16, code: &'static str, message: impl Into<String>) -> Self {
        let retry_after_s = (status == 503).then_some(1);
        let message = spanmq_text::abridged(message.into(), MESSAGE_BYTES_MAX);
        Self { status, code, message, retry_after_s, is_uncertain: false }
    }

    pub(crate) fn retry_after(mut self, seconds: u64) -> Self {
        self.retry_after_s = Some(seconds);
        self
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "BAD_REQUEST", message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(404, "NOT_FOUND", message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(503, "SERVICE_UNAVAILABLE", message)
    }

    /// A failure after which the caller must check whether the request has had its effect.
    pub(crate) fn uncertain(message: impl Into<String>) -> Self {
        Self { is_uncertain: true, ..Self::unavailable(message) }
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(500, "INTERNAL_ERROR", message)
    }
}

impl From<NoQuorum> for ApiError {
    fn from(_: NoQuorum) -> Self {
        let message = "A majority of the cluster did not answer this node in time; nothing was \
                       changed. Try again, or ask another node.";
        Self::new(503, "SERVICE_UNAVAILABLE", message)
    }
}

impl From<CommitError> for ApiError {
    fn from(why: CommitError) -> Self {
        match why {
            CommitError::NoQuorum => NoQuorum.into(),
            CommitError::DiskFull => Self::new(
                507,
                "INSUFFICIENT_STORAGE",
                "The disk of the cluster's leader is full; nothing was changed. Free some space \
                 there; reads and MQTT traffic continue meanwhile.",
            ),
            CommitError::TooLarge { bytes, limit } => Self::new(
                413,
                "PAYLOAD_TOO_LARGE",
                format!(
                    "The change has {bytes} bytes, and the cluster accepts at most {limit} at \
                     once; nothing was changed. Send it in smaller requests."
                ),
            ),
            CommitError::Unknown => Self::uncertain(
                "The leader was lost before it responded, so the change may have been applied. \
                 Check the current state, and try again if the change is missing.",
            ),
        }
    }
}

impl From<ClusterChangeError> for ApiError {
    fn from(why: ClusterChangeError) -> Self {
        match why {
            ClusterChangeError::Refused(sentence) => Self::new(409, "CONFLICT", sentence),
            ClusterChangeError::CommitError(why) => why.into(),
        }
    }
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    fn error_response(&self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status_code());
        if self.status == 401 {
            response.insert_header((WWW_AUTHENTICATE, "Basic realm=\"spanmq\""));
        }
        if let Some(seconds) = self.retry_after_s {
            response.insert_header((RETRY_AFTER, seconds.to_string()));
        }
        let mut body = json!({ "code": self.code, "message": self.message });
        if self.is_uncertain {
            body["outcome"] = "unknown".into();
        }
        response.json(body)
    }
}
