//! Reports unknown query parameters in the response, so that none is ignored silently.

use std::sync::Arc;

use actix_web::Error;
use actix_web::body::{BoxBody, MessageBody as _};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::middleware::Next;
use serde_json::Value;

/// Header that lists the ignored parameters. It is needed for responses that have no `meta` object
/// to hold warnings.
const HEADER: HeaderName = HeaderName::from_static("x-spanmq-ignored-parameters");
const NAMES_MAX: usize = 20;

pub(crate) async fn report_unknown_parameters(
    known: Arc<[String]>,
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> Result<ServiceResponse, Error> {
    let names = form_urlencoded::parse(request.query_string().as_bytes())
        .map(|(name, _)| name.into_owned());
    let mut unknown: Vec<_> = names
        .filter(|name| name != "consistency" && !known.contains(name))
        .take(NAMES_MAX)
        .collect();
    unknown.dedup();
    let mut response = next.call(request).await?;
    if unknown.is_empty() {
        return Ok(response);
    }
    let encoded = unknown
        .iter()
        .map(|name| String::from_iter(form_urlencoded::byte_serialize(name.as_bytes())));
    if let Ok(value) = HeaderValue::try_from(Vec::from_iter(encoded).join(",")) {
        response.headers_mut().insert(HEADER, value);
    }
    // Add the warnings to a body that is fully in memory, and leave a streaming body unchanged.
    Ok(response.map_body(|_, body| {
        body.try_into_bytes()
            .map(|bytes| with_warnings(&bytes, &unknown).map_or(bytes, Into::into).boxed())
            .unwrap_or_else(|stream| stream)
    }))
}

fn with_warnings(body: &[u8], unknown: &[String]) -> Option<Vec<u8>> {
    let mut page: Value = serde_json::from_slice(body).ok()?;
    let warnings = unknown
        .iter()
        .map(|name| format!("The parameter {name:?} is not known here, and was ignored"));
    page.get_mut("meta")?.as_object_mut()?.insert("warnings".into(), warnings.collect());
    serde_json::to_vec(&page).ok()
}
