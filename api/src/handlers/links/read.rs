//! Reading links, their state and their metrics.

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};
use spanmq_access::Role;
use spanmq_api_model::{LinkListOptions, LinkOptions};
use spanmq_link_protocol::config::{
    self, FormerDefault, LinkConfig, ParseContext, Reveal, parse_stored,
};
use spanmq_link_protocol::status::{Dialect, MetricsReport, ReasonReport, roll_up};
use spanmq_sites::PendingEdit;
use spanmq_state::Link;

use super::{dialect, is_local, send_warnings};
use crate::auth::Identity;
use crate::error::{ApiError, ApiResult};
use crate::question;
use crate::question::links::LinkStates;
use crate::revisions::tagged;
use crate::shared::Shared;

pub(super) const NOT_FOUND: &str = "Cluster link not found";

pub(super) async fn list(
    shared: web::Data<Shared>,
    options: web::Query<LinkListOptions>,
    identity: web::ReqData<Identity>,
) -> ApiResult<HttpResponse> {
    list_as(identity.role, shared, options).await
}

/// The links as a caller with this role sees them.
pub(crate) async fn list_as(
    role: Role,
    shared: web::Data<Shared>,
    options: web::Query<LinkListOptions>,
) -> ApiResult<HttpResponse> {
    let LinkListOptions { style, consistency, short } = options.into_inner();
    let options = LinkOptions { style, consistency };
    let stale = catch_up_failed(&shared, &options).await;
    let revision = shared.node.get(|state| state.links().revision());
    let links = all(&shared);
    let names: Vec<String> = links.iter().map(|link| link.name.to_string()).collect();
    let states = question::links::link_states(&*shared.node, &names).await;
    let dialect = dialect(&options, &shared);
    let objects: ApiResult<Vec<Value>> = links
        .iter()
        .zip(states)
        .map(|(link, states)| object(&shared, link, states, dialect).map(|it| for_role(it, role)))
        .collect();
    let mut objects = objects?;
    if short == Some(true) {
        objects.iter_mut().for_each(shorten);
    }
    let mut response = tagged(revision, objects);
    if stale {
        shared.freshness.mark(&*shared.node, response.headers_mut(), true);
    }
    Ok(response)
}

/// Only administrators see the path, the body and the headers of an HTTP link, which may hold a token.
fn for_role(mut link: Value, role: Role) -> Value {
    if !matches!(role, Role::Administrator) && link["protocol"] == "http" {
        let settings = json!({ "server": link["server"], "http": link["http"] });
        config::merge(&mut link, &config::redact(&settings));
    }
    link
}

/// The fields of each link that `?short=true` keeps.
const SHORT_FIELDS: [&str; 16] = [
    "name",
    "protocol",
    "send",
    "enable",
    "server",
    "topics",
    "paused",
    "revision",
    "ps_actor_incarnation",
    "status",
    "replication_status",
    "node_status",
    "reason",
    "since",
    "routes",
    "warnings",
];

/// Reduces a link object for `?short=true`. With 1,000 links on three nodes, this shrinks the
/// response to a quarter.
fn shorten(link: &mut Value) {
    let Some(link) = link.as_object_mut() else { return };
    link.retain(|name, _| SHORT_FIELDS.contains(&name.as_str()));
    let nodes = link.get_mut("node_status").and_then(Value::as_array_mut);
    for reason in nodes.into_iter().flatten().filter_map(|node| node.get_mut("reason")) {
        reason.as_object_mut().map(|reason| reason.remove("advice"));
    }
}

pub(super) async fn one_emqx(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    options: web::Query<LinkOptions>,
    identity: web::ReqData<Identity>,
) -> ApiResult<HttpResponse> {
    one(&shared, &name, &options, Dialect::Emqx, identity.role).await
}

pub(super) async fn one_document(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    options: web::Query<LinkOptions>,
    identity: web::ReqData<Identity>,
) -> ApiResult<HttpResponse> {
    let dialect = dialect(&options, &shared);
    one(&shared, &name, &options, dialect, identity.role).await
}

async fn one(
    shared: &Shared,
    name: &str,
    options: &LinkOptions,
    dialect: Dialect,
    role: Role,
) -> ApiResult<HttpResponse> {
    let stale = catch_up_failed(shared, options).await;
    let mut response = match get(shared, name) {
        Some(link) => tagged(link.revision, for_role(shown(shared, &link, dialect).await?, role)),
        None => HttpResponse::from_error(ApiError::not_found(NOT_FOUND)),
    };
    if stale {
        shared.freshness.mark(&*shared.node, response.headers_mut(), true);
    }
    Ok(response)
}

/// Waits until this node has caught up with the Raft leader. Returns true if that failed, and false
/// if it succeeded or `?consistency=local` skipped it. After a failure, the response shows the
/// local state and is marked stale, so status and metrics never need a quorum.
async fn catch_up_failed(shared: &Shared, options: &LinkOptions) -> bool {
    !is_local(options) && shared.node.barrier().await.is_err()
}

/// The link's JSON object, with its current state on all nodes.
pub(super) async fn shown(shared: &Shared, link: &Link, dialect: Dialect) -> ApiResult<Value> {
    let name = link.name.to_string();
    let mut states = question::links::link_states(&*shared.node, std::slice::from_ref(&name)).await;
    object(shared, link, states.pop().unwrap_or_default(), dialect)
}

fn object(
    shared: &Shared,
    link: &Link,
    LinkStates { nodes, region }: LinkStates,
    dialect: Dialect,
) -> ApiResult<Value> {
    let parsed = parsed(shared, link)?;
    let mut object = parsed.to_json(Reveal::Redacted);
    let learnt =
        shared.node.get(|state| state.remotes().peer(&link.name).map_or(0, |peer| peer.routes()));
    let seen = roll_up(nodes, dialect);
    let extra = json!({
        "enable": link.enable,
        "ps_actor_incarnation": link.counter,
        "paused": link.paused,
        "revision": link.revision,
        "status": seen.status,
        "node_status": seen.node_status,
        "replication_status": seen.replication_status,
        "reason": seen.reason,
        "since": seen.since,
        "session": seen.session,
        "retained_sync": seen.retained_sync,
        "region_status": region,
        "pending_edit": shared.node.get(|it| PendingEdit::of(it, &parsed)).map(|it| it.asked),
        "warnings": all_warnings(shared, (&parsed, &object), &seen.warnings),
        "routes": learnt,
    });
    if let (Some(object), Value::Object(extra)) = (object.as_object_mut(), extra) {
        object.extend(extra.into_iter().filter(|(_, value)| !value.is_null()));
    }
    Ok(object)
}

/// The configuration's warnings, followed by those that the nodes report.
fn all_warnings(
    shared: &Shared,
    (link, stored): (&LinkConfig, &Value),
    seen: &[ReasonReport],
) -> Vec<Value> {
    let mut configured = config::warnings(link);
    let is_chosen = |limit| {
        shared.config.links_from_file
            || shared.node.get(|state| spanmq_link_file::is_in_a_file(state, &link.name, limit))
    };
    let kept = FormerDefault::all_of(stored).into_iter().filter(|limit| !is_chosen(*limit));
    configured.extend(kept.map(FormerDefault::warning));
    configured.extend(shared.node.get(|state| send_warnings::of(state, link)));
    let configured = configured.iter().map(|w| json!({ "code": w.code, "message": w.message }));
    configured.chain(seen.iter().map(|warning| json!(warning))).collect()
}

/// Parses and validates the stored configuration of `link`.
pub(super) fn parsed(shared: &Shared, link: &Link) -> ApiResult<LinkConfig> {
    let damaged = |why: &dyn std::fmt::Display| {
        ApiError::internal(format!("The stored link {} cannot be read: {why}", link.name))
    };
    let value = serde_json::from_str(link.config.reveal()).map_err(|error| damaged(&error))?;
    let local_cluster = shared.node.cluster_name();
    parse_stored(&value, ParseContext { local_cluster: &local_cluster })
        .map(|parsed| LinkConfig { enable: link.enable, ..parsed })
        .map_err(|_| damaged(&"it was written by a newer version"))
}

pub(super) fn get(shared: &Shared, name: &str) -> Option<Arc<Link>> {
    shared.node.get(|state| state.links().get(name).cloned())
}

pub(super) fn all(shared: &Shared) -> Vec<Arc<Link>> {
    shared.node.get(|state| state.links().list().cloned().collect())
}

pub(super) async fn metrics_emqx(
    shared: web::Data<Shared>,
    name: web::Path<String>,
) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(metrics(&shared, &name).await?))
}

pub(super) async fn metrics_document(
    shared: web::Data<Shared>,
    name: web::Path<String>,
) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(metrics(&shared, &name).await?.to_document_json()))
}

async fn metrics(shared: &Shared, name: &str) -> ApiResult<MetricsReport> {
    get(shared, name).ok_or_else(|| ApiError::not_found(NOT_FOUND))?;
    let nodes = question::links::link_metrics(&*shared.node, name).await;
    Ok(MetricsReport::of_nodes(nodes))
}
