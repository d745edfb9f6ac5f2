//! `/livez`, `/readyz` and `/status`. They respond even without a quorum.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use actix_web::{HttpMessage as _, HttpRequest, HttpResponse, web};
use serde_json::json;
use spanmq_api_model::{NodeStatus, Readiness, ReadyQuery, StatusQuery};
use spanmq_state::AlarmKind;

use crate::logins::Caller;
use crate::ports::{ClusterView, LocalAlarm};
use crate::shared::Shared;
use crate::table::{Table, op};

/// How long a node may be without a majority before it counts as not ready. This covers a normal
/// election.
const ELECTION_GRACE: Duration = Duration::from_secs(5);

pub(crate) fn endpoints(table: &mut Table) {
    table.get("/livez", op("health", "Checks that the process is alive.").open().text(200), live);
    table.get(
        "/readyz",
        op("health", "Checks that the node accepts new clients; ?verbose lists each check.")
            .open()
            .query::<ReadyQuery>()
            .text(200)
            .json::<Readiness>(200)
            .text(503)
            .json::<Readiness>(503),
        ready,
    );
    table.get(
        "/status",
        op(
            "health",
            "Summarises the node and the cluster. Without credentials, says only whether the node \
             is ready.",
        )
        .query::<StatusQuery>()
        .json::<NodeStatus>(200)
        .text(200)
        .text(503),
        status,
    );
}

async fn live() -> &'static str {
    "ok"
}

/// This endpoint needs no credentials, so `?verbose` shows only check results and no sensitive
/// details.
async fn ready(
    shared: web::Data<Shared>,
    request: HttpRequest,
    query: web::Query<ReadyQuery>,
) -> HttpResponse {
    let ready = health_check(&shared, &request);
    let mut response = match &ready {
        Ok(()) => HttpResponse::Ok(),
        Err(_) => HttpResponse::ServiceUnavailable(),
    };
    if query.verbose.is_some() {
        let cluster = shared.node.cluster();
        let word = |good: bool, bad: &str| if good { "ok".to_owned() } else { bad.to_owned() };
        let mut checks = BTreeMap::new();
        let blocked = match lacks_only_a_leader(&cluster) {
            true => "a majority is reachable, but has not elected a leader",
            false => "no majority is reachable",
        };
        checks.insert("quorum".to_owned(), word(cluster.quorum, blocked));
        checks.insert("leader".to_owned(), word(cluster.leader.is_some(), "no leader is known"));
        let serving = ready.as_ref().err().map_or_else(|| "ok".to_owned(), Clone::clone);
        checks.insert("serving".to_owned(), serving);
        return response.json(Readiness { ready: ready.is_ok(), checks });
    }
    let text = ready.err().unwrap_or_else(|| "ok".to_owned());
    response.content_type("text/plain; charset=utf-8").body(text)
}

/// Notes a poll for the drain's estimate, and returns why the node is not ready, if it is not.
fn health_check(shared: &Shared, request: &HttpRequest) -> Result<(), String> {
    if let Some(peer) = request.peer_addr() {
        shared.node.health_checks().note(Instant::now(), peer.ip());
    }
    shared.node.ready().and_then(|()| accepts_clients(shared))
}

/// Fails if the node has been without a majority for longer than an election takes. Such a node
/// refuses new clients, because it cannot claim their sessions, so load balancers should avoid it.
fn accepts_clients(shared: &Shared) -> Result<(), String> {
    let without_quorum = shared.freshness.outage(&*shared.node);
    if without_quorum < ELECTION_GRACE {
        return Ok(());
    }
    let why = match lacks_only_a_leader(&shared.node.cluster()) {
        true => "a majority of the cluster is reachable, but has had no leader",
        false => "no majority of the cluster is reachable",
    };
    let seconds = without_quorum.as_secs();
    let case = isolation(shared).map(|it| format!("; {}", it.message)).unwrap_or_default();
    Err(format!("{why} for {seconds} s: new clients are refused{case}"))
}

/// The alarm that says whether a majority may be running without this node.
fn isolation(shared: &Shared) -> Option<LocalAlarm> {
    let names = [AlarmKind::NodeCutOff, AlarmKind::QuorumLost].map(AlarmKind::name);
    shared.node.local_alarms().into_iter().find(|it| names.contains(&it.name))
}

/// Whether most voters are connected, but have not elected a leader.
fn lacks_only_a_leader(cluster: &ClusterView) -> bool {
    let voters = cluster.members.iter().filter(|it| it.role != "learner");
    cluster.leader.is_none() && voters.clone().filter(|it| it.running).count() * 2 > voters.count()
}

/// Readiness in the form that scripts and load balancers expect of EMQX. It needs no credentials, so
/// it shows neither the node's name nor its version.
pub(crate) async fn public_status(
    shared: web::Data<Shared>,
    request: HttpRequest,
    query: web::Query<StatusQuery>,
) -> HttpResponse {
    let (mut response, state) = match health_check(&shared, &request) {
        Ok(()) => (HttpResponse::Ok(), "running"),
        Err(_) => (HttpResponse::ServiceUnavailable(), "not_running"),
    };
    if query.format.as_deref() == Some("json") {
        return response.json(json!({ "broker_status": "started", "app_status": state }));
    }
    let text = format!("Node is started\nspanmq is {state}");
    response.content_type("text/plain; charset=utf-8").body(text)
}

async fn status(
    shared: web::Data<Shared>,
    request: HttpRequest,
    query: web::Query<StatusQuery>,
) -> HttpResponse {
    let has_caller = request.extensions().contains::<Caller>();
    if !has_caller {
        return public_status(shared, request, query).await;
    }
    let cluster = shared.node.cluster();
    HttpResponse::Ok().json(NodeStatus {
        node: shared.node.name().to_string(),
        cluster: shared.node.cluster_name().to_string(),
        quorum: cluster.quorum,
        isolation: isolation(&shared).map(|it| it.name.to_owned()),
        failures_tolerated: cluster.failures_tolerated,
        applied: cluster.applied,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: shared.node.commit().to_owned(),
    })
}
