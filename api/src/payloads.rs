//! Decides who sees message payloads: only administrators, and each time is audited.
//!
//! *Invariant*: every route whose response can have a payload is in [`ROUTES`]. A test compares the
//! list with the OpenAPI document.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::LazyLock;

use actix_web::dev::ResourceDef;
use actix_web::http::Method;
use spanmq_access::Role;

use crate::error::{ApiError, ApiResult};

/// When the response of a route has payloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum When {
    Always,
    /// If the parameter `payload` names a format.
    OnRequest,
    /// Only the handler knows, and it asks [`Disclosure::allows`]. These routes are polled, so a
    /// response without payloads is not audited.
    IfFound,
}

const ROUTES: [(Method, &str, When); 12] = [
    (Method::GET, "/retainer/message/{topic}", When::Always),
    (Method::GET, "/mqtt/retainer/message/{topic}", When::Always),
    (Method::GET, "/traces/{id}/download", When::Always),
    (Method::POST, "/traces", When::Always),
    (Method::POST, "/console/subscribe", When::Always),
    (Method::POST, "/backup/retained", When::Always),
    (Method::GET, "/clients/{clientid}/queue", When::OnRequest),
    (Method::GET, "/clients/{clientid}/mqueue_messages", When::OnRequest),
    (Method::GET, "/clients/{clientid}/inflight_messages", When::OnRequest),
    (Method::GET, "/cluster/links/link/{name}/buffer", When::OnRequest),
    (Method::GET, "/cluster/links/link/{name}/stuck", When::IfFound),
    (Method::GET, "/traces/{id}", When::IfFound),
];

/// The paths of [`ROUTES`], matched as the router matches them.
static PATTERNS: LazyLock<[ResourceDef; ROUTES.len()]> =
    LazyLock::new(|| ROUTES.map(|(_, path, _)| ResourceDef::new(path)));

fn when(method: &Method, path: &str) -> Option<When> {
    let method = if method == Method::HEAD { &Method::GET } else { method };
    let mut routes = ROUTES.into_iter().zip(PATTERNS.iter());
    let found = routes.find(|((known, ..), pattern)| known == method && pattern.is_match(path));
    found.map(|((.., when), _)| when)
}

/// Whether a request asks for payloads. It is audited even if it is refused.
pub(crate) fn are_requested(method: &Method, path: &str, query: &str) -> bool {
    match when(method, path) {
        Some(When::Always) => true,
        Some(When::OnRequest) => form_urlencoded::parse(query.as_bytes())
            .any(|(name, value)| name == "payload" && value != "none"),
        Some(When::IfFound) | None => false,
    }
}

/// Whether the caller of one request may see payloads, and whether the response has any.
#[derive(Debug, Clone)]
pub(crate) struct Disclosure {
    is_permitted: bool,
    has_payloads: Rc<Cell<bool>>,
}

impl Disclosure {
    /// # Errors
    /// 403 if payloads are requested, and the role may not see them.
    pub(crate) fn new(role: Role, are_requested: bool) -> ApiResult<Self> {
        let is_permitted = role == Role::Administrator;
        if are_requested && !is_permitted {
            let message = "Only administrators may see payloads. Use a key or user with that role, \
                           or list the messages without their payloads";
            return Err(ApiError::new(403, "UNAUTHORIZED_ROLE", message));
        }
        Ok(Self { is_permitted, has_payloads: Rc::new(Cell::new(are_requested)) })
    }

    /// Whether the handler may send the payloads that it has found. If so, the request is audited.
    #[must_use]
    pub(crate) fn allows(&self) -> bool {
        self.has_payloads.set(self.is_permitted);
        self.is_permitted
    }

    pub(crate) fn has_payloads(&self) -> bool {
        self.has_payloads.get()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    /// Whether `schema`, or one that it refers to, has a field with the content of a message.
    fn has_content<'a>(document: &'a Value, schema: &'a Value, seen: &mut Vec<&'a str>) -> bool {
        if let Some(target) = schema["$ref"].as_str().filter(|it| !seen.contains(it)) {
            seen.push(target);
            return has_content(document, document.pointer(&target[1..]).unwrap(), seen);
        }
        let mut parts = (schema.as_object().into_iter().flat_map(|it| it.values()))
            .chain(schema.as_array().into_iter().flatten());
        ["payload", "secret_message"].iter().any(|name| schema["properties"].get(name).is_some())
            || parts.any(|part| has_content(document, part, seen))
    }

    #[test]
    fn every_route_that_can_return_a_payload_is_listed() {
        let document: Value =
            serde_json::from_str(include_str!("../../docs/openapi.json")).unwrap();
        // The console's events have no schema.
        let mut found = BTreeSet::from(["POST /console/subscribe".to_owned()]);
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                if has_content(&document, &operation["responses"], &mut Vec::new()) {
                    found.insert(format!("{} {path}", method.to_uppercase()));
                }
            }
        }
        // These share their type with the single message, and never fill in its payload.
        found.retain(|route| !route.ends_with("/retainer/messages"));
        let listed = ROUTES.map(|(method, path, _)| format!("{method} {path}"));
        assert_eq!(found, BTreeSet::from(listed));
    }

    #[test]
    fn request_for_payloads_is_recognised_by_route_and_parameter() {
        let table = [
            (Method::GET, "/retainer/message/a%2Fb", "payload=none", true),
            (Method::HEAD, "/mqtt/retainer/message/a", "", true),
            (Method::DELETE, "/retainer/message/a", "", false),
            (Method::GET, "/retainer/messages", "", false),
            (Method::GET, "/clients/c/queue", "p%61yload=plain", true),
            (Method::GET, "/clients/c/queue", "payload=none", false),
            (Method::GET, "/clients/queue", "payload=plain", false),
            (Method::GET, "/traces/1", "", false),
        ];
        for (method, path, query, expected) in table {
            assert_eq!(are_requested(&method, path, query), expected, "{method} {path}?{query}");
        }
    }

    #[test]
    fn found_payloads_are_disclosed_only_to_administrators() {
        for role in [Role::Administrator, Role::Viewer, Role::Publisher] {
            let (disclosure, expected) =
                (Disclosure::new(role, false).unwrap(), role == Role::Administrator);
            assert!(!disclosure.has_payloads());
            assert_eq!((disclosure.allows(), disclosure.has_payloads()), (expected, expected));
            assert_eq!(Disclosure::new(role, true).is_ok(), expected);
        }
    }
}
