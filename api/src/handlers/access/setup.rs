//! The authenticators, rule sources and authorization settings, as setup scripts for EMQX ask for
//! them.
//!
//! They come from each node's configuration file, so a write changes nothing here. It succeeds if
//! what it asks for is in force on the responding node, and otherwise says what to configure.

use actix_web::web::{Data, Path};
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use serde_json::{Value, json};
use spanmq_api_model::{
    AuthenticatorInfo, AuthorizationCache, AuthorizationSettings, RuleSourceInfo, RuleSources,
    WantedAuthenticator, WantedRuleSource,
};

use super::mqtt_users::ID;
use crate::audit::AuditBody;
use crate::body::{self, Body};
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, ask_all};
use crate::shared::Shared;
use crate::table::{Op, Table, op};

const AUTHENTICATORS: &str = "/authentication";
const AUTHENTICATOR: &str = "/authentication/{id}";
const SOURCES: &str = "/authorization/sources";
const SOURCE: &str = "/authorization/sources/{type}";
const SETTINGS: &str = "/authorization/settings";
const TAG: &str = "access";
const DATABASE: &str = "built_in_database";
const HTTP: &str = "http";

pub(super) fn endpoints(table: &mut Table) {
    let listing = op(TAG, "Lists this node's authenticators in order, without secrets.");
    table.get(AUTHENTICATORS, listing.list::<AuthenticatorInfo>(200), authenticators);
    let adding = confirming("Confirms that the built-in users are in force. Changes nothing.");
    table.post(
        AUTHENTICATORS,
        adding.body::<WantedAuthenticator>().json::<AuthenticatorInfo>(200).fails(&[409]),
        add_authenticator,
    );
    let showing = op(TAG, "Shows the first authenticator with this ID, without secrets.");
    table.get(AUTHENTICATOR, showing.json::<AuthenticatorInfo>(200).fails(&[404]), authenticator);
    let changing = confirming("Confirms that the built-in users are in force. Changes nothing.");
    table.put(AUTHENTICATOR, changing.body::<WantedAuthenticator>().empty(204), put_authenticator);

    let listing = op(TAG, "Lists this node's rule sources in order, without secrets.");
    table.get(SOURCES, listing.json::<RuleSources>(200), sources);
    let database = || {
        confirming("Confirms that the source built_in_database is in force. Changes nothing.")
            .body::<WantedRuleSource>()
            .empty(204)
    };
    table
        .post(SOURCES, database(), |shared, request, body| put_source(shared, request, None, body));
    let showing = op(TAG, "Shows the first rule source of this type, without secrets.");
    table.get(SOURCE, showing.json::<RuleSourceInfo>(200).fails(&[404]), source);
    table.put(SOURCE, database(), |shared, request, kind: Path<String>, body| {
        put_source(shared, request, Some(kind.into_inner()), body)
    });
    let removing = confirming("Confirms that no source of this type is in force. Changes nothing.");
    table.delete(SOURCE, removing.empty(204), remove_source);

    let showing = op(TAG, "Shows this node's authorization settings.");
    table.get(SETTINGS, showing.json::<AuthorizationSettings>(200), settings);
    let changing = op(TAG, "Confirms that these settings are in force. Changes nothing.");
    table.put(
        SETTINGS,
        changing.body::<AuthorizationSettings>().json::<AuthorizationSettings>(200),
        put_settings,
    );
    let clearing = op(TAG, "Makes all nodes forget the cached decisions of HTTP rule sources.");
    table.delete("/authorization/cache", clearing.empty(204).fails(&[503]), clear_cache);
}

fn confirming(summary: &'static str) -> Op {
    op(TAG, summary).fails(&[400, 503])
}

fn only_in_file(key: &str) -> ApiError {
    ApiError::bad_request(format!(
        "This cannot be changed over REST; set `{key}` in the configuration file of each node \
         (docs/security.md)"
    ))
}

/// Keeps only `fields` of a body for the audit log. The URL, headers or body of a service can hold
/// secrets under any name.
fn audit_only(request: &HttpRequest, body: &Value, fields: &[&str]) {
    let kept = fields.iter().filter_map(|name| Some((*name, body.get(name)?.clone())));
    request.extensions_mut().insert(AuditBody::of(&Value::from_iter(kept)));
}

async fn authenticators(shared: Data<Shared>) -> HttpResponse {
    HttpResponse::Ok().json(shared.node.access_setup().authenticators)
}

fn find_authenticator(shared: &Shared, id: &str) -> ApiResult<AuthenticatorInfo> {
    let found = shared.node.access_setup().authenticators.into_iter().find(|it| it.id == id);
    found.ok_or_else(|| ApiError::not_found(format!("Authenticator not found: {id}")))
}

async fn authenticator(shared: Data<Shared>, id: Path<String>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(find_authenticator(&shared, &id)?))
}

/// The ID of the authenticator in `body`, unless that is the built-in one.
fn other_id(body: &Value) -> Option<String> {
    let mechanism = body["mechanism"].as_str()?;
    let backend = body["backend"].as_str();
    Some(backend.map_or_else(|| mechanism.to_owned(), |it| format!("{mechanism}:{it}")))
        .filter(|id| id != ID)
}

async fn add_authenticator(
    shared: Data<Shared>,
    request: HttpRequest,
    Body(body): Body<Value>,
) -> ApiResult<HttpResponse> {
    audit_only(&request, &body, &["mechanism", "backend"]);
    match other_id(&body).map(|id| find_authenticator(&shared, &id)) {
        None => Ok(HttpResponse::Ok().json(built_in(&shared, body)?)),
        Some(Ok(known)) if known.enable => {
            let message =
                format!("{} exists already; change it in the configuration file", known.id);
            Err(ApiError::new(409, "ALREADY_EXISTS", message))
        }
        Some(_) => Err(only_in_file("authentication")),
    }
}

async fn put_authenticator(
    shared: Data<Shared>,
    request: HttpRequest,
    id: Path<String>,
    Body(body): Body<Value>,
) -> ApiResult<HttpResponse> {
    audit_only(&request, &body, &["mechanism", "backend"]);
    if *id != ID || other_id(&body).is_some() {
        return Err(only_in_file("authentication"));
    }
    built_in(&shared, body)?;
    Ok(HttpResponse::NoContent().finish())
}

/// The built-in authenticator, if users that are added over REST work as `body` asks.
fn built_in(shared: &Shared, body: Value) -> ApiResult<AuthenticatorInfo> {
    let wanted: WantedAuthenticator = body::checked(body)?;
    if wanted.enable == Some(false) {
        return Err(ApiError::bad_request("enable: the built-in users cannot be turned off"));
    }
    if wanted.user_id_type.is_some_and(|kind| kind != "username") {
        return Err(ApiError::bad_request(
            "user_id_type: users that are added over REST log in by username; to find users by \
             client ID, put them into a `bootstrap_file` of `authentication`",
        ));
    }
    let mut known = find_authenticator(shared, ID)?;
    let (wanted, own) =
        (json!(wanted.password_hash_algorithm), json!(known.password_hash_algorithm));
    let differs = |field: &&str| !wanted[field].is_null() && wanted[field] != own[field];
    if ["name", "salt_position"].iter().any(differs) {
        let warning = "password_hash_algorithm was not changed; set it in the configuration file, \
                       where it applies to new passwords and imported hashes";
        tracing::warn!(warning, "a request asks for another authenticator");
        known.warnings.push(warning.to_owned());
    }
    Ok(known)
}

async fn sources(shared: Data<Shared>) -> HttpResponse {
    HttpResponse::Ok().json(RuleSources { sources: shared.node.access_setup().sources })
}

async fn source(shared: Data<Shared>, kind: Path<String>) -> ApiResult<HttpResponse> {
    let found = shared.node.access_setup().sources.into_iter().find(|it| it.kind == *kind);
    let found = found.ok_or_else(|| ApiError::not_found(format!("Source not found: {kind}")))?;
    Ok(HttpResponse::Ok().json(found))
}

fn has_source(shared: &Shared, kind: &str) -> bool {
    shared.node.access_setup().sources.iter().any(|it| it.enable && it.kind == kind)
}

fn source_refusal(kind: &str) -> ApiError {
    let mut refusal = only_in_file("authorization.sources");
    if kind == "file" {
        refusal.message += ". To change the rules of all nodes, use /authorization/rules";
    }
    refusal
}

async fn put_source(
    shared: Data<Shared>,
    request: HttpRequest,
    in_path: Option<String>,
    Body(body): Body<Value>,
) -> ApiResult<HttpResponse> {
    audit_only(&request, &body, &["type"]);
    if let Some(kind) = body["type"].as_str().filter(|kind| *kind != DATABASE) {
        return Err(source_refusal(kind));
    }
    let wanted: WantedRuleSource = body::checked(body)?;
    if in_path.is_some_and(|kind| kind != wanted.kind) {
        return Err(ApiError::bad_request("type: it differs from the type in the path"));
    }
    match wanted.enable.unwrap_or(true) == has_source(&shared, DATABASE) {
        true => Ok(HttpResponse::NoContent().finish()),
        false => Err(source_refusal(DATABASE)),
    }
}

async fn remove_source(shared: Data<Shared>, kind: Path<String>) -> ApiResult<HttpResponse> {
    match has_source(&shared, &kind) {
        true => Err(source_refusal(&kind)),
        false => Ok(HttpResponse::NoContent().finish()),
    }
}

async fn settings(shared: Data<Shared>) -> HttpResponse {
    HttpResponse::Ok().json(shared.node.access_setup().settings)
}

async fn put_settings(
    shared: Data<Shared>,
    Body(wanted): Body<AuthorizationSettings>,
) -> ApiResult<HttpResponse> {
    let own = shared.node.access_setup().settings;
    // Only the decisions of HTTP sources are cached.
    let caches =
        wanted.cache.as_ref().zip(own.cache.as_ref()).filter(|_| has_source(&shared, HTTP));
    let key = [
        ("authorization.no_match", differs(wanted.no_match.as_ref(), own.no_match.as_ref())),
        (
            "authorization.deny_action",
            differs(wanted.deny_action.as_ref(), own.deny_action.as_ref()),
        ),
        ("authorization.cache", caches.is_some_and(|(wanted, own)| cache_differs(wanted, own))),
    ];
    match key.into_iter().find(|(_, differs)| *differs) {
        Some((key, _)) => Err(only_in_file(key)),
        None => Ok(HttpResponse::Ok().json(own)),
    }
}

fn differs<T: PartialEq>(wanted: Option<T>, own: Option<T>) -> bool {
    wanted.is_some() && wanted != own
}

fn cache_differs(wanted: &AuthorizationCache, own: &AuthorizationCache) -> bool {
    let ttl =
        |of: &AuthorizationCache| of.ttl.as_deref().map(|it| humantime::parse_duration(it).ok());
    differs(wanted.enable, own.enable)
        || differs(wanted.max_size, own.max_size)
        || differs(ttl(wanted), ttl(own))
        || differs(wanted.excludes.as_ref(), own.excludes.as_ref())
}

async fn clear_cache(shared: Data<Shared>) -> ApiResult<HttpResponse> {
    let replies = ask_all(&*shared.node, &Question::ClearAuthorizationCache).await;
    let members = shared.node.cluster().members;
    let is_running = |name: &str| members.iter().any(|it| it.running && *it.name == *name);
    let silent = Vec::from_iter(replies.into_iter().filter(|it| it.1.is_none()).map(|it| it.0));
    let names = silent.join(",");
    // Without an HTTP source nothing is cached, and a stopped node has lost its cache.
    if has_source(&shared, HTTP) && silent.iter().any(|name| is_running(name)) {
        return Err(ApiError::unavailable(format!(
            "The cache was not cleared on {names}; try again"
        )));
    }
    Ok(HttpResponse::NoContent().finish())
}
