//! Authentication, authorization and the audit log (A-1, A-3, A-4, O-5).

use std::time::{Duration, Instant, SystemTime};

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::Method;
use actix_web::http::header::{AUTHORIZATION, CACHE_CONTROL, HeaderName, HeaderValue};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage, HttpRequest, web};
use base64::Engine as _;
use spanmq_access::{ApiKey, Role};
use spanmq_api_model::AuditEntry;

use crate::audit::AuditBody;
use crate::error::{ApiError, ApiResult};
use crate::logins::Caller;
use crate::paths::{BASE, is_below, is_linearizable};
use crate::payloads::{self, Disclosure};
use crate::records::StoredKey;
use crate::shared::Shared;
use crate::time::{now_ms, rfc3339};
use crate::{logins, paths};

/// Paths that need no credentials.
const OPEN: &[&str] = &["/livez", "/readyz", "/login", "/login/oidc", "/login/oidc/start"];
/// Paths that API keys may not use.
const USERS_ONLY: &[&str] = &["/users", "/api_key", "/logins", "/logout", "/backup", "/console"];
/// Path prefixes where a viewer may write, but only to log out or to change its own password.
const SELF_SERVICE: &[&str] = &["/logout", "/users/"];

/// The header that tells callers their present role, which can change during a login.
const ROLE: HeaderName = HeaderName::from_static("x-spanmq-role");

/// Longest time that a response waits for its audit record to be written.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Middleware that authenticates and authorizes each request, and audits those that make changes
/// or show payloads.
pub(crate) async fn guard(
    shared: web::Data<Shared>,
    request: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let begun = Instant::now();
    // Use the decoded path, as the router does: `/%61pi` reaches the same handlers as `/api`.
    let full_path = request.match_info().as_str().to_owned();
    let path = full_path.strip_prefix(BASE).unwrap_or(&full_path).to_owned();
    let has_payloads = payloads::are_requested(request.method(), &path, request.query_string());
    let recorded = has_payloads || is_recorded(request.method(), &path);
    let mut entry = recorded.then(|| entry(&shared, request.request()));
    let refuse = async |entry: Option<AuditEntry>, refusal: ApiError| {
        if let Some(entry) = entry {
            finish(&shared, entry, refusal.status, begun).await;
        }
        Err(refusal.into())
    };
    let mut stale = false;
    // Require credentials except on the open API paths and for the web UI's static files. Those
    // files can be public, because all data that the UI shows comes from the API.
    if !is_open(&request, &path) && !paths::is_page(&full_path) {
        let identity = match identify(&shared, &request).await {
            Ok(identity) => identity,
            Err(refusal) => return refuse(entry, refusal).await,
        };
        if let Some(entry) = &mut entry {
            entry.source.clone_from(&identity.caller.name);
        }
        let permitted = permit(&identity, request.method(), &path);
        let disclosure = match permitted.and(Disclosure::new(identity.role, has_payloads)) {
            Ok(disclosure) => disclosure,
            Err(refusal) => return refuse(entry, refusal).await,
        };
        match catch_up_if_needed(&shared, &request, &path).await {
            Ok(missed) => stale = missed,
            Err(refusal) => return refuse(entry, refusal).await,
        }
        request.extensions_mut().insert(identity.caller.clone());
        request.extensions_mut().insert(disclosure);
        request.extensions_mut().insert(identity);
    }
    let shown = is_read(request.method()) && !paths::is_page(&full_path);
    let mut response = next.call(request).await?;
    // That something does not exist can be as outdated as its value.
    if shown && (response.status().is_success() || response.status() == 404) {
        shared.freshness.mark(&*shared.node, response.headers_mut(), stale);
    }
    conclude(&shared, &mut response, entry, begun).await;
    Ok(response)
}

/// Adds the headers that depend on the caller, and stores the audit record if the request needs one.
async fn conclude<B>(
    shared: &Shared,
    response: &mut ServiceResponse<B>,
    mut record: Option<AuditEntry>,
    begun: Instant,
) {
    let request = response.request().clone();
    let role = request.extensions().get::<Identity>().map(|identity| identity.role.to_string());
    if let Some(role) = role.and_then(|role| HeaderValue::try_from(role).ok()) {
        response.headers_mut().insert(ROLE, role);
    }
    if request.extensions().get::<Disclosure>().is_some_and(Disclosure::has_payloads) {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        record.get_or_insert_with(|| entry(shared, &request));
    }
    let Some(mut record) = record else { return };
    record.body = request.extensions().get::<AuditBody>().map(|body| body.0.clone());
    // A login request has no caller until its handler succeeds, so read the caller's name again.
    if let Some(caller) = request.extensions().get::<Caller>() {
        record.source.clone_from(&caller.name);
    }
    finish(shared, record, response.status().as_u16(), begun).await;
}

/// `/status` answers without credentials too, but then shows only whether the node is ready.
fn is_open(request: &ServiceRequest, path: &str) -> bool {
    OPEN.contains(&path) || path == "/status" && !request.headers().contains_key(AUTHORIZATION)
}

/// Whether a request is audited. Publishes are not: they do not change the configuration, and would
/// evict all other records.
fn is_recorded(method: &Method, path: &str) -> bool {
    !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
        && !path.starts_with("/publish")
        && path != "/login/oidc/start"
        || is_download(path)
}

/// Whether `path` is a file for use outside the cluster. Such reads are for administrators, and are
/// audited.
fn is_download(path: &str) -> bool {
    path == "/support_bundle" || is_below(path, "/traces") && path.ends_with("/download")
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

fn entry(shared: &Shared, request: &HttpRequest) -> AuditEntry {
    AuditEntry {
        created_at: rfc3339(SystemTime::now()),
        node: shared.node.name().to_string(),
        source: String::new(),
        from: "rest_api".to_owned(),
        source_ip: request.peer_addr().map(|peer| peer.ip().to_string()).unwrap_or_default(),
        http_method: request.method().as_str().to_owned(),
        operation: request.path().chars().take(512).collect(),
        body: None,
        http_status_code: 0,
        operation_result: String::new(),
        duration_ms: 0,
    }
}

/// Completes and stores the audit record before the response is sent. A slow disk delays this
/// response by at most `RECORD_TIMEOUT`, and does not delay other requests.
async fn finish(shared: &Shared, mut entry: AuditEntry, status: u16, begun: Instant) {
    entry.http_status_code = status;
    entry.operation_result = if status < 400 { "success" } else { "failure" }.to_owned();
    entry.duration_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    if let Some(store) = shared.node.audit().record(entry) {
        let _ = tokio::time::timeout(RECORD_TIMEOUT, web::block(store)).await;
    }
}

/// An authenticated caller. Authorization is a separate step, so that a denial is audited with the
/// caller's name.
#[derive(Clone)]
pub(crate) struct Identity {
    caller: Caller,
    pub(crate) role: Role,
    /// The API key, or `None` if the caller used a login token.
    key: Option<ApiKey>,
}

impl Identity {
    /// Whether the caller could still send a GET for `path`. A stream checks this while it is open.
    /// A login must also have the same role, so that the web UI reconnects and learns a new one.
    pub(crate) fn may_still_read(&self, shared: &Shared, path: &str) -> bool {
        let (role, key) = match &self.key {
            Some(key) => {
                let stored = valid_key(shared, &key.key).filter(|it| it.key.secret == key.secret);
                (stored.as_ref().map(|it| it.key.role), stored.map(|it| it.key))
            }
            None => {
                (logins::present_role(shared, &self.caller).filter(|it| *it == self.role), None)
            }
        };
        let present = role.map(|role| Self { caller: self.caller.clone(), role, key });
        present.is_some_and(|it| permit(&it, &Method::GET, path).is_ok())
    }
}

async fn identify(shared: &Shared, request: &ServiceRequest) -> ApiResult<Identity> {
    let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let (kind, text) = header.and_then(|text| text.split_once(' ')).ok_or_else(no_header)?;
    if kind.eq_ignore_ascii_case("bearer") {
        let (caller, role) = logins::check(shared, text.trim()).await?;
        return Ok(Identity { caller, role, key: None });
    }
    if !kind.eq_ignore_ascii_case("basic") {
        return Err(no_header());
    }
    let decoded = base64::engine::general_purpose::STANDARD.decode(text.trim());
    let text =
        decoded.ok().and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(no_header)?;
    let (name, secret) = text.split_once(':').ok_or_else(no_header)?;
    let mut stored = find_key(shared, name, secret);
    if stored.is_none() && shared.catch_up().await {
        stored = find_key(shared, name, secret);
    }
    let stored = stored
        .ok_or_else(|| ApiError::new(401, "BAD_API_KEY_OR_SECRET", "Check api_key/api_secret"))?;
    let (role, key) = (stored.key.role, Some(stored.key));
    Ok(Identity { caller: Caller { name: stored.name, login: None }, role, key })
}

fn permit(identity: &Identity, method: &Method, path: &str) -> ApiResult<()> {
    let Some(key) = &identity.key else { return check_role(identity.role, method, path) };
    if USERS_ONLY.iter().any(|start| is_below(path, start)) {
        let message = "This API Key don't have permission to access this resource";
        return Err(ApiError::new(401, "API_KEY_NOT_ALLOW", message));
    }
    check_role(identity.role, method, path)?;
    check_scope(key, path)
}

/// If the path requires up-to-date state, waits until this node has caught up with the leader. If
/// that fails, a read returns `Ok(true)` to mark its result as stale, and a write is refused.
async fn catch_up_if_needed(
    shared: &Shared,
    request: &ServiceRequest,
    path: &str,
) -> ApiResult<bool> {
    let reads = is_read(request.method());
    let local = request.query_string().split('&').any(|one| one == "consistency=local");
    if !is_linearizable(path) || reads && local {
        return Ok(false);
    }
    let caught_up = shared.node.barrier().await;
    if reads { Ok(caught_up.is_err()) } else { caught_up.map(|()| false).map_err(Into::into) }
}

fn no_header() -> ApiError {
    let message = "Support authorization: basic/bearer";
    ApiError::new(401, "AUTHORIZATION_HEADER_ERROR", message)
}

fn find_key(shared: &Shared, name: &str, secret: &str) -> Option<StoredKey> {
    valid_key(shared, name).filter(|stored| stored.key.secret.verify(secret))
}

fn valid_key(shared: &Shared, name: &str) -> Option<StoredKey> {
    let found = shared.node.get(|state| StoredKey::find(state, name));
    found.filter(|stored| stored.enable && stored.expires_ms.is_none_or(|end| end > now_ms()))
}

/// Checks the role: `administrator` may do everything, `viewer` only GET, and `publisher` only use
/// the publish endpoints.
fn check_role(role: Role, method: &Method, path: &str) -> ApiResult<()> {
    let reads = is_read(method);
    let own = SELF_SERVICE.iter().any(|start| path.starts_with(start))
        && (path == "/logout" || path.ends_with("/change_pwd"));
    let allowed = match role {
        Role::Administrator => true,
        // A trace shows payloads, and what the clients of other clusters do.
        Role::Viewer => reads && !is_below(path, "/traces") && !is_download(path) || own,
        Role::Publisher => is_below(path, "/publish"),
    };
    if allowed {
        return Ok(());
    }
    Err(ApiError::new(403, "UNAUTHORIZED_ROLE", format!("The role {role} lacks this permission")))
}

/// The scopes that an API key can be restricted to, each with its path prefixes.
const SCOPES: &[(&str, &[&str])] = &[
    ("cluster_operations", &["/cluster", "/nodes"]),
    (
        "monitoring",
        &[
            "/status",
            "/metrics",
            "/stats",
            "/prometheus",
            "/alarms",
            "/features",
            "/about",
            "/certificates",
            "/listeners",
            "/monitor_current",
        ],
    ),
    (
        "connections",
        &["/clients", "/subscriptions", "/routes", "/topics", "/topic_samples", "/banned"],
    ),
    ("publish", &["/publish", "/retainer", "/mqtt/retainer"]),
    ("access_control", &["/authentication", "/authorization", "/rotation", "/sites"]),
    ("audit", &["/audit"]),
];

pub(crate) fn is_scope(text: &str) -> bool {
    SCOPES.iter().any(|(scope, _)| *scope == text)
}

fn check_scope(key: &ApiKey, path: &str) -> ApiResult<()> {
    let belongs = |(_, starts): &&(&str, &[&str])| starts.iter().any(|s| is_below(path, s));
    let scope = SCOPES.iter().find(belongs).map(|(scope, _)| *scope);
    if key.scopes.is_none() || scope.is_some_and(|scope| key.has_scope(scope)) {
        return Ok(());
    }
    let needed = scope.unwrap_or("a key without scope restrictions");
    let message = format!("This key's scopes do not cover the endpoint, which needs {needed}");
    Err(ApiError::new(403, "UNAUTHORIZED_ROLE", message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_api_role_may_use_only_its_permitted_methods_and_paths_a4() {
        let table = [
            (Role::Administrator, Method::DELETE, "/users/ann", true),
            (Role::Viewer, Method::GET, "/cluster/links", true),
            (Role::Viewer, Method::POST, "/cluster/links", false),
            (Role::Viewer, Method::GET, "/traces/1", false),
            (Role::Viewer, Method::GET, "/support_bundle", false),
            (Role::Viewer, Method::POST, "/logout", true),
            (Role::Viewer, Method::POST, "/users/ann/change_pwd", true),
            (Role::Viewer, Method::PUT, "/users/ann", false),
            (Role::Viewer, Method::POST, "/publish", false),
            (Role::Publisher, Method::POST, "/publish", true),
            (Role::Publisher, Method::POST, "/publish/bulk", true),
            (Role::Publisher, Method::POST, "/publisher", false),
            (Role::Publisher, Method::GET, "/nodes", false),
        ];
        for (role, method, path, allowed) in table {
            assert_eq!(check_role(role, &method, path).is_ok(), allowed, "{role} {method} {path}");
        }
    }

    #[test]
    fn api_key_with_scopes_may_use_only_the_paths_of_those_scopes_a4() {
        let secret = spanmq_access::ApiSecretHash::new(&"s".into(), [0; 16]);
        let scopes = Some(vec!["cluster_operations".to_owned()]);
        let key = ApiKey { key: "k".into(), secret, role: Role::Administrator, scopes };
        assert!(check_scope(&key, "/cluster/links/link/x").is_ok());
        assert!(
            check_scope(&key, "/clients").is_err() && check_scope(&key, "/unheard/of").is_err()
        );
        assert!(check_scope(&ApiKey { scopes: None, ..key }, "/unheard/of").is_ok());
    }
}
