//! Lets a request give the name in its path as a query parameter (decision 99).
//!
//! Browsers and proxies resolve `.` and `..` in a path, even if they are percent-encoded, and some proxies
//! decode `%2F`. `/clients/-?path_name=..` passes them unchanged, and becomes `/clients/..` here.

use actix_web::Error;
use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::Uri;
use actix_web::middleware::Next;

use crate::error::{ApiError, ApiResult};

const PARAMETER: &str = "path_name";
const PLACEHOLDER: &str = "-";

/// Middleware that must run before authorization, so that it and the audit log see the real path.
pub(super) async fn resolve(
    mut request: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    if let Some(uri) = resolved(request.uri())? {
        request.match_info_mut().get_mut().update(&uri);
        request.head_mut().uri = uri;
    }
    next.call(request).await
}

/// `uri` with the name in place of the placeholder, or `None` if it has no such parameter.
fn resolved(uri: &Uri) -> ApiResult<Option<Uri>> {
    let refused = |why: &str| ApiError::bad_request(format!("{PARAMETER}: {why}"));
    let (given, others): (Vec<_>, Vec<_>) = (uri.query().unwrap_or_default().split('&'))
        .partition(|pair| pair.split('=').next() == Some(PARAMETER));
    let name = match given[..] {
        [] => return Ok(None),
        [pair] => String::from_iter(form_urlencoded::parse(pair.as_bytes()).map(|(_, name)| name)),
        _ => return Err(refused("give it only once")),
    };
    // No endpoint has such a segment, so the parameter cannot hide one from the rules of a proxy.
    if !matches!(&*name, "." | "..") && !name.contains('/') {
        return Err(refused("it is for `.`, `..` and names with `/`; put this name into the path"));
    }
    let name = String::from_iter(form_urlencoded::byte_serialize(name.as_bytes()));
    let name = name.replace('+', "%20");
    let mut segments = Vec::from_iter(uri.path().split('/'));
    let place = segments.iter_mut().find(|segment| **segment == PLACEHOLDER);
    *place.ok_or_else(|| refused("write `-` where the name belongs in the path"))? = &name;
    let query = if others.is_empty() { String::new() } else { format!("?{}", others.join("&")) };
    let text = segments.join("/") + &query;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(text.parse().map_err(|_| refused("the name is too long"))?);
    Uri::from_parts(parts).map(Some).map_err(|_| refused("the request has no path"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> Result<Option<String>, u16> {
        let uri = resolved(&text.parse().unwrap()).map_err(|error| error.status)?;
        Ok(uri.map(|uri| uri.to_string()))
    }

    #[test]
    fn name_replaces_the_placeholder_and_other_parameters_stay() {
        for (given, expected) in [
            ("/clients/-?path_name=..", "/clients/.."),
            ("/clients/-/queue?a=%26&path_name=%2E&b", "/clients/./queue?a=%26&b"),
            ("/m/-?path_name=a/../b+c%2B%3F%25", "/m/a%2F..%2Fb%20c%2B%3F%25"),
        ] {
            assert_eq!(resolve(given), Ok(Some(expected.to_owned())));
        }
        assert_eq!(resolve("/clients/-?my_path_name=.."), Ok(None));
    }

    #[test]
    fn parameter_that_could_select_another_endpoint_is_refused() {
        for given in [
            "/-?path_name=users",
            "/banned/-?path_name=",
            "/banned?path_name=..",
            "/clients/-?path_name=.&path_name=..",
        ] {
            assert_eq!(resolve(given), Err(400), "{given}");
        }
    }
}
