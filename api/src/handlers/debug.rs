//! `/debug`: endpoints for the chaos suite (feature `testing`, never in a release).
//!
//! They are not part of the documented API, so they are in neither the endpoint table nor the
//! OpenAPI document.

use actix_web::web::{self, ServiceConfig};
use actix_web::{HttpResponse, Responder};
use serde::Deserialize;
use serde_json::{Map, json};

use super::clients::node_names;
use crate::error::ApiError;
use crate::route_table::RouteTable;
use crate::shared::Shared;

pub(crate) fn install(config: &mut ServiceConfig) {
    config
        .route("/debug/state", web::get().to(state))
        .route("/debug/routes", web::get().to(routes))
        .route("/debug/sessions", web::get().to(sessions))
        .route("/debug/snapshot", web::post().to(snapshot))
        .route("/debug/sleep", web::post().to(sleep))
        .route("/debug/fail-points/{name}", web::put().to(set_fail_point));
}

/// This node's Raft status, with the digest of its state at the applied index.
async fn state(shared: web::Data<Shared>) -> impl Responder {
    let mut answer = shared.node.debug_state();
    shared.node.read(&mut |state| {
        let moves = state.cluster().homes().map(|home| home.epoch.saturating_sub(1));
        answer["home_moves"] = json!(moves.sum::<u64>());
    });
    HttpResponse::Ok().json(answer)
}

/// This node's whole route table, as a map from filter or `$share/group/filter` to node names.
async fn routes(shared: web::Data<Shared>) -> impl Responder {
    let mut table = Map::new();
    let routes = RouteTable::of(&*shared.node);
    for (filter, entry) in routes.iter() {
        if !entry.nodes().is_empty() {
            table.insert(
                filter.to_string(),
                json!(node_names(&routes.state, entry.nodes().iter().copied())),
            );
        }
        for group in entry.whole_groups() {
            let members = json!(node_names(&routes.state, group.members.iter().map(|it| it.0)));
            table.insert(format!("$share/{}/{filter}", group.group), members);
        }
    }
    HttpResponse::Ok().json(table)
}

/// The number of sessions in this node's copy of the session directory.
async fn sessions(shared: web::Data<Shared>) -> impl Responder {
    let count = shared.node.get(|state| state.sessions().count());
    HttpResponse::Ok().json(json!({ "sessions": count }))
}

/// Takes a Raft snapshot and purges the log entries that it covers.
async fn snapshot(shared: web::Data<Shared>) -> Result<HttpResponse, ApiError> {
    shared.node.debug_snapshot().await?;
    Ok(HttpResponse::NoContent().finish())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sleep {
    seconds: u64,
}

/// Advances this node's clock as if the machine had been suspended for the given time.
async fn sleep(asked: web::Json<Sleep>) -> impl Responder {
    spanmq_clock::sleep(std::time::Duration::from_secs(asked.seconds));
    HttpResponse::NoContent()
}

/// Request body that configures a fail point. `actions` uses the syntax of the `fail` crate: `off`,
/// `1*panic`, `10%sleep(100)`, …
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FailPoint {
    actions: String,
}

/// Configures the action of the fail point `name`, which has the form `area::step`.
async fn set_fail_point(
    name: web::Path<String>,
    point: web::Json<FailPoint>,
) -> Result<HttpResponse, ApiError> {
    fail::cfg(name.as_str(), &point.actions)
        .map_err(|error| ApiError::bad_request(format!("actions: {error}")))?;
    Ok(HttpResponse::NoContent().finish())
}
