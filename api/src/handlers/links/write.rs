//! Creates, updates and deletes links. This module validates a change; the replicated state accepts
//! or rejects it.

use std::time::Duration;

use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::{join, join_all};
use serde_json::{Value, json};
use spanmq_api_model::{LinkOptions, LinkUpdateOptions};
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, PathBase, ValidationError, all_errors_text, check_list,
    first_error_text, parse_create, parse_over, parse_update,
};
use spanmq_link_protocol::status::Dialect;
use spanmq_linking::{Linking, link_spec};
use spanmq_sites::{Invitee, Site};
use spanmq_state::command::{LinkCommand, LinkReply};
use spanmq_state::{Command, Reply, Revision};

use super::{dialect, read};
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::logins::Caller;
use crate::question;
use crate::revisions::{Seen, collided, outdated, retried, tagged};
use crate::shared::Shared;

/// Longest wait for a link's connections to start, regardless of its `start_timeout`, because HTTP
/// clients have timeouts too.
const SETTLE_MAX: Duration = Duration::from_secs(10);

pub(super) async fn create(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    options: web::Query<LinkOptions>,
    body: Body<Value>,
) -> ApiResult<HttpResponse> {
    let link = parse_new(&shared, &body.0)?;
    check_nodes(&shared, &link, PathBase::Create).await?;
    let created =
        propose(&shared, &caller, "Create", LinkCommand::Create(link_spec(&link))).await?;
    settled(&shared, &link, created).await;
    let shown = show(&shared, &link.name, dialect(&options, &shared)).await?;
    Ok(HttpResponse::Created().json(shown))
}

/// Upserts one link by name if the body is an object, or replaces all links if it is an array
/// (docs/dev/link-protocol.md#rest).
pub(super) async fn upsert_or_replace(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    options: web::Query<LinkOptions>,
    request: HttpRequest,
    seen: Seen,
    body: Body<Value>,
) -> ApiResult<HttpResponse> {
    let dialect = dialect(&options, &shared);
    shared.node.barrier().await?;
    if let Value::Array(list) = &body.0 {
        return replace(&shared, &caller, list, seen, dialect).await;
    }
    let name = body.0.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    if read::get(&shared, &name).is_some() {
        return update(&shared, &caller, &name, &request, &body.0, dialect).await;
    }
    seen.check("link", 0)?;
    create(shared, caller, options, body).await
}

async fn replace(
    shared: &Shared,
    caller: &Caller,
    list: &[Value],
    seen: Seen,
    dialect: Dialect,
) -> ApiResult<HttpResponse> {
    let mut links = Vec::with_capacity(list.len());
    for (position, item) in list.iter().enumerate() {
        let base = PathBase::Saving { position };
        let link = parse_replacement(shared, item, base)?;
        check_nodes(shared, &link, base).await?;
        links.push(link);
    }
    check(&links)?;
    let before: Vec<_> = read::all(shared).iter().map(|link| link.name.clone()).collect();
    let specs = links.iter().map(link_spec).collect();
    let command = LinkCommand::ReplaceAll { links: specs, expected: seen.0 };
    let replaced = propose(shared, caller, "Update", command).await?;
    let stored = read::all(shared);
    let gone = before.iter().filter(|name| !links.iter().any(|link| *link.name == ***name));
    join(
        join_all(links.iter().filter_map(|link| {
            let of = stored.iter().find(|of| *of.name == *link.name)?;
            Some(settled(shared, link, of.revision))
        })),
        join_all(gone.map(|name| stopped(shared, name, replaced))),
    )
    .await;
    let mut shown = Vec::new();
    for link in stored {
        shown.push(read::shown(shared, &link, dialect).await?);
    }
    Ok(HttpResponse::Ok().json(shown))
}

pub(super) async fn update_emqx(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    name: web::Path<String>,
    request: HttpRequest,
    body: Body<Value>,
) -> ApiResult<HttpResponse> {
    update(&shared, &caller, &name, &request, &body.0, Dialect::Emqx).await
}

pub(super) async fn update_document(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    name: web::Path<String>,
    options: web::Query<LinkOptions>,
    request: HttpRequest,
    body: Body<Value>,
) -> ApiResult<HttpResponse> {
    let dialect = dialect(&options, &shared);
    update(&shared, &caller, &name, &request, &body.0, dialect).await
}

async fn update(
    shared: &Shared,
    caller: &Caller,
    name: &str,
    request: &HttpRequest,
    body: &Value,
    dialect: Dialect,
) -> ApiResult<HttpResponse> {
    let seen = Seen::of(request)?;
    let options = web::Query::<LinkUpdateOptions>::from_query(request.query_string());
    let wants_all = options.is_ok_and(|it| it.errors.as_deref() == Some("all"));
    let render = if wants_all { all_errors_text } else { first_error_text };
    shared.node.barrier().await?;
    // A masked secret (`******`) is filled in from the stored link, so the update must apply
    // only to the revision that was read.
    let attempt = async || {
        let stored = read::get(shared, name).ok_or_else(|| ApiError::not_found(read::NOT_FOUND))?;
        seen.check("link", stored.revision)?;
        let (link, base) = parse_change(shared, name, body, render)?;
        check_nodes(shared, &link, base).await?;
        let expected = Some(stored.revision);
        let command = LinkCommand::Update { spec: link_spec(&link), expected };
        match propose(shared, caller, "Update", command).await {
            Err(refusal) if refusal.status == 412 => Err(collided()),
            result => Ok((link, result?)),
        }
    };
    let (link, changed) = retried(&*shared.node, attempt).await?;
    settled(shared, &link, changed).await;
    let shown = show(shared, name, dialect).await?;
    Ok(tagged(shown["revision"].as_u64().unwrap_or(changed), shown))
}

pub(super) async fn delete(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    name: web::Path<String>,
    seen: Seen,
) -> ApiResult<HttpResponse> {
    let command = LinkCommand::Delete { name: name.as_str().into(), expected: seen.0 };
    let deleted = propose(&shared, &caller, "Delete", command).await;
    // Revoke the remote's invitation too, even if it has not accepted it yet.
    let invited = shared.node.get(|state| Site::of(state, Invitee::Cluster, &name));
    let is_gone = deleted.as_ref().err().is_none_or(|error| error.status == 404);
    if let Some(invited) = invited.filter(|_| is_gone) {
        let (kind, record) = (spanmq_state::AccessKind::User, invited.record_name());
        crate::handlers::access::revoke(&*shared.node, kind, &record).await?;
        if deleted.is_err() {
            return Ok(HttpResponse::NoContent().finish());
        }
    }
    stopped(&shared, &name, deleted?).await;
    Ok(HttpResponse::NoContent().finish())
}

pub(super) async fn pause(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    name: web::Path<String>,
) -> ApiResult<HttpResponse> {
    set_paused(&shared, &caller, &name, true).await
}

pub(super) async fn resume(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    name: web::Path<String>,
) -> ApiResult<HttpResponse> {
    set_paused(&shared, &caller, &name, false).await
}

async fn set_paused(
    shared: &Shared,
    caller: &Caller,
    name: &str,
    paused: bool,
) -> ApiResult<HttpResponse> {
    let command = LinkCommand::SetPaused { name: name.into(), paused };
    let was_paused = read::get(shared, name).is_some_and(|link| link.paused);
    let changed = propose(shared, caller, "Update", command).await?;
    if !paused && !was_paused {
        // The replicated state has not changed, so the nodes have to be told directly.
        question::links::retry_link(&*shared.node, name).await;
    }
    if let Some(link) = read::get(shared, name) {
        settled(shared, &read::parsed(shared, &link)?, changed).await;
    }
    Ok(HttpResponse::Ok().json(show(shared, name, Dialect::Emqx).await?))
}

/// Resets a link's counters on all running nodes.
pub(super) async fn reset_metrics(
    shared: web::Data<Shared>,
    name: web::Path<String>,
) -> ApiResult<HttpResponse> {
    read::get(&shared, &name).ok_or_else(|| ApiError::not_found(read::NOT_FOUND))?;
    let failed = question::links::reset_link_metrics(&*shared.node, &name).await;
    if failed.is_empty() {
        return Ok(HttpResponse::NoContent().finish());
    }
    let nodes: Vec<Value> = failed.iter().map(|node| json!({ "node": node })).collect();
    Ok(HttpResponse::InternalServerError().json(json!({
        "code": "INTERNAL_ERROR",
        "message": format!("The metrics were not reset on {}", failed.join(", ")),
        "nodes": nodes,
    })))
}

/// Waits up to `start_timeout` for the link to start or fail on this node, so that the response
/// shows the result (C-16).
pub(super) async fn settled(shared: &Shared, link: &LinkConfig, revision: Revision) {
    let limit = link.resource_opts.start_timeout.as_duration().min(SETTLE_MAX);
    shared.node.linking().settled(&link.name, revision, limit).await;
}

/// Like [`settled`], but waits until a deleted link has stopped on this node.
async fn stopped(shared: &Shared, name: &str, revision: Revision) {
    shared.node.linking().gone(name, revision, SETTLE_MAX).await;
}

pub(super) async fn show(shared: &Shared, name: &str, dialect: Dialect) -> ApiResult<Value> {
    let link = read::get(shared, name).ok_or_else(|| ApiError::not_found(read::NOT_FOUND))?;
    read::shown(shared, &link, dialect).await
}

fn parse_new(shared: &Shared, body: &Value) -> ApiResult<LinkConfig> {
    let local_cluster = shared.node.cluster_name();
    parse_create(body, ParseContext { local_cluster: &local_cluster })
        .map_err(|errors| ApiError::bad_request(all_errors_text(&errors, PathBase::Create)))
}

/// For an enabled TLS link, checks that its certificates and key are usable on every running node
/// (C-10).
pub(super) async fn check_nodes(
    shared: &Shared,
    link: &LinkConfig,
    base: PathBase,
) -> ApiResult<()> {
    if !(link.enable && link.ssl.enable) {
        return Ok(());
    }
    let mut body = match Linking::check_tls(link) {
        Err(reason) => json!({ "cause": reason.to_string() }),
        Ok(()) => match question::links::unusable_files(&*shared.node, link).await {
            Some((node, cause)) => json!({ "cause": cause, "node": node }),
            None => return Ok(()),
        },
    };
    body["reason"] = json!("bad_ssl_config");
    let body = body.as_object().cloned().unwrap_or_default();
    let error = ValidationError { path: Some(vec!["ssl".to_owned()]), body };
    Err(ApiError::bad_request(all_errors_text(&[error], base)))
}

/// Parses the body of a PUT, which replaces the whole link. The name in the path wins (C-4), and
/// `******` keeps the stored secret.
fn parse_change(
    shared: &Shared,
    name: &str,
    body: &Value,
    render: fn(&[ValidationError], PathBase) -> String,
) -> ApiResult<(LinkConfig, PathBase)> {
    let link = read::get(shared, name).ok_or_else(|| ApiError::not_found(read::NOT_FOUND))?;
    let position = read::all(shared).iter().position(|l| *l.name == *name).unwrap_or(0);
    let stored = read::parsed(shared, &link)?;
    let local_cluster = shared.node.cluster_name();
    let base = PathBase::Update { position };
    let link = parse_update(body, &stored, ParseContext { local_cluster: &local_cluster })
        .map_err(|errors| ApiError::bad_request(render(&errors, base)))?;
    Ok((link, base))
}

/// Parses a link that may replace the stored one of its name, whose secrets it can then refer to.
pub(super) fn parse_replacement(
    shared: &Shared,
    body: &Value,
    base: PathBase,
) -> ApiResult<LinkConfig> {
    let stored = read::get(shared, body["name"].as_str().unwrap_or_default());
    let stored = stored.map(|link| read::parsed(shared, &link)).transpose()?;
    let local_cluster = shared.node.cluster_name();
    parse_over(body, stored.as_ref(), ParseContext { local_cluster: &local_cluster })
        .map_err(|errors| ApiError::bad_request(all_errors_text(&errors, base)))
}

fn check(links: &[LinkConfig]) -> ApiResult<()> {
    let errors: Vec<ValidationError> = check_list(links);
    match errors.is_empty() {
        true => Ok(()),
        false => {
            Err(ApiError::bad_request(all_errors_text(&errors, PathBase::Saving { position: 0 })))
        }
    }
}

/// Commits a link command and maps its reply to an API error. `operation`, such as "Create", begins
/// the error messages.
pub(super) async fn propose(
    shared: &Shared,
    caller: &Caller,
    operation: &str,
    command: LinkCommand,
) -> ApiResult<Revision> {
    // A pause is no setting, so the file cannot express it.
    if shared.config.links_from_file && !matches!(command, LinkCommand::SetPaused { .. }) {
        let message = format!(
            "{operation} link failed: `cluster.links_source` is `file`. Change `cluster.links` in the \
             configuration file of all nodes and start them again."
        );
        return Err(ApiError::new(409, "CONFLICT", message));
    }
    let named = name_of(&command);
    let what = if named == "*" { "list of links" } else { "link" };
    let applied = shared.node.propose(vec![Command::Link(command)]).await?;
    let reply = match applied.replies.into_iter().next() {
        Some(Reply::Link(reply)) => reply,
        _ => return Err(ApiError::internal(format!("{operation} link failed: no reply"))),
    };
    tracing::info!(
        operation = operation,
        link = named,
        by = caller.name,
        ?reply,
        "link changed over REST"
    );
    match reply {
        LinkReply::Done { revision, .. } | LinkReply::Unchanged { revision } => Ok(revision),
        LinkReply::AlreadyExists { .. } => {
            Err(ApiError::new(400, "ALREADY_EXISTS", "Cluster link already exists"))
        }
        LinkReply::NotFound { .. } => Err(ApiError::not_found(read::NOT_FOUND)),
        LinkReply::Conflict { revision } => Err(outdated(what, revision)),
        LinkReply::SameConnection { other } => Err(ApiError::bad_request(format!(
            "{operation} link failed: link {other} has the same server and clientid; give this one another clientid"
        ))),
        LinkReply::Duplicate { name } => Err(ApiError::bad_request(format!(
            "{operation} link failed: the name {name} appears twice in the list"
        ))),
        LinkReply::LinkToSelf => Err(ApiError::bad_request(format!(
            "{operation} link failed: cluster_link_to_self: the name is this cluster's own; use the remote cluster's name"
        ))),
        LinkReply::TooMany { limit } => Err(ApiError::bad_request(format!(
            "{operation} link failed: there are {limit} links already"
        ))),
    }
}

fn name_of(command: &LinkCommand) -> String {
    match command {
        LinkCommand::Create(spec) | LinkCommand::Update { spec, .. } => spec.name.to_string(),
        LinkCommand::Delete { name, .. }
        | LinkCommand::SetEnabled { name, .. }
        | LinkCommand::SetPaused { name, .. } => name.to_string(),
        LinkCommand::ReplaceAll { .. } => "*".to_owned(),
    }
}
