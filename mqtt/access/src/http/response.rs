//! Interprets the responses of HTTP auth services. Errors never quote the body, which may echo the
//! password.

use serde_json::{Value, json};

use super::request::{FORM, media_type};
use crate::acl::BadClientAcl;
use crate::grant::{Accepted, Grant};
use crate::json_value::{boolean, timestamp_ms};

/// Upper bound of `expire_at`, after the year 5000. A larger value means that the service sent
/// milliseconds instead of seconds, and the login would never expire.
const EXPIRY_MS_MAX: u64 = 100_000_000_000_000;

#[derive(Clone)]
pub struct Response {
    pub status: u16,
    pub content_type: String,
    pub body: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpDecision<T> {
    Allow(T),
    Deny,
    /// The next authenticator or rule source decides.
    Ignore {
        status: u16,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadResponse {
    #[error("status {0}: redirects are not followed; configure the final URL")]
    Redirect(u16),
    #[error("unexpected status {0}")]
    Status(u16),
    #[error("the response is not a JSON object such as {{\"result\": \"allow\"}}")]
    NotJson,
    #[error("`result` in the response must be allow, deny or ignore")]
    Result,
    #[error("`expire_at` in the response must be a Unix time in seconds")]
    Expiry,
    #[error("the response is not a JSON Web Key Set")]
    NotKeySet,
    #[error("the JWKS has no signing key with RSA of 2048 to 8192 bits, P-256, P-384 or Ed25519")]
    NoUsableKey,
    #[error(transparent)]
    Acl(#[from] BadClientAcl),
}

impl Response {
    /// Parses the body of a 200 response as a JSON object or form. Any other status is an error.
    pub(crate) fn object(&self) -> Result<Value, BadResponse> {
        match self.status {
            200 if media_type(&self.content_type) == FORM => {
                Ok(form_urlencoded::parse(self.body.trim_ascii()).into_owned().collect())
            }
            200 => {
                let body = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
                serde_json::from_slice(body)
                    .ok()
                    .filter(Value::is_object)
                    .ok_or(BadResponse::NotJson)
            }
            300..400 => Err(BadResponse::Redirect(self.status)),
            status => Err(BadResponse::Status(status)),
        }
    }

    fn verdict<T>(
        &self,
        allowed: impl FnOnce(&Value) -> Result<T, BadResponse>,
    ) -> Result<HttpDecision<T>, BadResponse> {
        let status = self.status;
        let body = match status {
            204 => json!({ "result": "allow" }),
            // A 4xx status leaves the decision to the next source, except 408 and 429. Those report
            // overload and count as errors.
            400..500 if !matches!(status, 408 | 429) => json!({}),
            _ => self.object()?,
        };
        match body.get("result").map_or(Some("ignore"), Value::as_str) {
            Some("allow") => allowed(&body).map(HttpDecision::Allow),
            Some("deny") => Ok(HttpDecision::Deny),
            Some("ignore") => Ok(HttpDecision::Ignore { status }),
            _ => Err(BadResponse::Result),
        }
    }

    /// Interprets the response to an authorization request.
    ///
    /// # Errors
    /// [`BadResponse`] if the status or the body is invalid.
    pub fn authorization(&self) -> Result<HttpDecision<()>, BadResponse> {
        self.verdict(|_| Ok(()))
    }

    /// Interprets the response to an authentication request.
    ///
    /// # Errors
    /// [`BadResponse`] if the status or the body is invalid.
    pub fn authentication(&self) -> Result<HttpDecision<Accepted>, BadResponse> {
        self.verdict(|body| {
            let expires_at_ms = match &body["expire_at"] {
                Value::Null => None,
                at => Some(
                    timestamp_ms(at).filter(|at| *at < EXPIRY_MS_MAX).ok_or(BadResponse::Expiry)?,
                ),
            };
            Ok(Accepted {
                is_superuser: boolean(&body["is_superuser"]).unwrap_or(false),
                subject: None,
                grant: Grant::new(&body["acl"], &body["client_attrs"], expires_at_ms)?,
            })
        })
    }
}
