//! Marks responses as partial. Whoever asks another node in vain notes its name here, and the
//! response names all such nodes in a header, so that no handler can forget to.

use std::cell::RefCell;
use std::collections::BTreeSet;

use actix_web::Error;
use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::middleware::Next;

/// Header with the comma-separated names of the nodes that the response does not cover.
const HEADER: HeaderName = HeaderName::from_static("x-spanmq-unreachable");

tokio::task_local! {
    /// The nodes that the current request has missed so far. It holds only names of members.
    static MISSING: RefCell<BTreeSet<String>>;
}

/// Notes that the response does not cover `node`. Outside a request, it does nothing.
pub(crate) fn note_missing(node: &str) {
    let _ = MISSING.try_with(|missing| missing.borrow_mut().insert(node.to_owned()));
}

/// Middleware that adds the header.
pub(crate) async fn name_missing_nodes(
    request: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let handling = async move { (next.call(request).await, MISSING.with(RefCell::take)) };
    let (response, missing) = MISSING.scope(RefCell::default(), handling).await;
    let mut response = response?;
    if !missing.is_empty()
        && let Ok(names) = HeaderValue::try_from(Vec::from_iter(missing).join(","))
    {
        response.headers_mut().insert(HEADER, names);
    }
    Ok(response)
}
