//! Keeps a write from undoing a change that its author has not seen (decision 96).
//!
//! A response has the revision of what it shows, and a write may name it in `If-Match`. A write that
//! replaces or deletes something uses [`Seen::commit`]. One that changes a part of a record reads the
//! rest, so it runs in [`retried`] and calls [`Seen::check`].

use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::http::header::{ETAG, HeaderName, IF_MATCH};
use actix_web::{FromRequest, HttpRequest, HttpResponse};
use serde::Serialize;
use spanmq_state::{Applied, Command, Reply, Revision, Subject};

use crate::error::{ApiError, ApiResult};
use crate::ports::Node;

/// Maximum number of attempts for a write that collides with concurrent ones.
const ATTEMPTS_MAX: usize = 32;

/// The revision that the author of a write has seen, if the request names one. 0 means that the
/// resource did not exist.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Seen(pub(crate) Option<Revision>);

impl FromRequest for Seen {
    type Error = ApiError;
    type Future = Ready<ApiResult<Self>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Self::of(request))
    }
}

impl Seen {
    /// # Errors
    /// 400 if `If-Match` is not an ETag that this API issues.
    pub(crate) fn of(request: &HttpRequest) -> ApiResult<Self> {
        let Some(value) = request.headers().get(IF_MATCH) else { return Ok(Self(None)) };
        // A proxy that compresses a response marks its ETag as weak.
        let text = value.to_str().unwrap_or_default().trim_start_matches("W/");
        let revision = text.trim_matches('"').parse().map_err(|_| {
            ApiError::bad_request("If-Match must be the ETag or revision of an earlier response")
        })?;
        Ok(Self(Some(revision)))
    }

    /// # Errors
    /// 412 if the author has seen another revision than `current`. `what` names the resource.
    pub(crate) fn check(self, what: &str, current: Revision) -> ApiResult<()> {
        match self.0.is_none_or(|seen| seen == current) {
            true => Ok(()),
            false => Err(outdated(what, current)),
        }
    }

    /// Commits `commands` together, unless `subject` has changed since the author saw it.
    ///
    /// # Errors
    /// As [`Self::check`], or the commit failed.
    pub(crate) async fn commit(
        self,
        node: &dyn Node,
        (what, subject): (&str, Subject),
        commands: Vec<Command>,
    ) -> ApiResult<Applied> {
        let Some(seen) = self.0 else { return Ok(node.propose(commands).await?) };
        let mut applied = node.propose(Command::if_unchanged(subject, seen, commands)).await?;
        if let Some(Reply::Outdated { revision }) = applied.replies.first() {
            return Err(outdated(what, *revision));
        }
        applied.replies.retain(|reply| *reply != Reply::Satisfied);
        Ok(applied)
    }
}

pub(crate) fn outdated(what: &str, current: Revision) -> ApiError {
    let happened = match current {
        0 => "was deleted meanwhile".to_owned(),
        _ => format!("was changed meanwhile; its revision is {current}"),
    };
    ApiError::new(412, "PRECONDITION_FAILED", format!("The {what} {happened}. Read it again."))
}

/// The error of a write whose record has changed between this node's read and the commit.
pub(crate) fn collided() -> ApiError {
    ApiError::new(409, "CONFLICT", "The record was changed concurrently; read it and try again")
}

/// Repeats `attempt`, which reads a record and writes it back, while it fails with [`collided`].
///
/// # Errors
/// Any other error of `attempt`, or 503 after too many collisions.
pub(crate) async fn retried<T>(
    node: &dyn Node,
    attempt: impl AsyncFn() -> ApiResult<T>,
) -> ApiResult<T> {
    for _ in 0..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if error == collided() => node.barrier().await?,
            result => return result,
        }
    }
    Err(ApiError::unavailable("Too many concurrent changes; nothing was changed. Try again."))
}

pub(crate) fn etag(revision: Revision) -> (HeaderName, String) {
    (ETAG, format!("\"{revision}\""))
}

/// A 200 response that shows something with this revision.
pub(crate) fn tagged(revision: Revision, body: impl Serialize) -> HttpResponse {
    HttpResponse::Ok().insert_header(etag(revision)).json(body)
}
