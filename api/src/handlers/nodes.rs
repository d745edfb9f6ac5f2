//! `/cluster` and `/nodes`. The read-only endpoints work without a quorum.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    BalancingInfo, BalancingState, ChangeCluster, ClusterInfo, HomesInfo, InitCluster,
    InitClusterAnswer, JoinCluster, NodeInfo, RebalanceRequest, TransferLeaderRequest,
};
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, Subject};

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::ports::{ClusterView, MemberView};
use crate::question::{Facts, facts};
use crate::revisions::{Seen, tagged};
use crate::shared::Shared;
use crate::table::{Table, op};

/// Key of the cluster's description among the replicated settings.
const DESCRIPTION: &str = "cluster.description";
const DESCRIPTION_BYTES_MAX: usize = 1_024;

pub(crate) fn endpoints(table: &mut Table) {
    table.get("/cluster", op("cluster", "Shows the cluster.").json::<ClusterInfo>(200), cluster);
    table.put(
        "/cluster",
        op("cluster", "Changes the description of the cluster; its name is fixed.")
            .conditional()
            .body::<ChangeCluster>()
            .json::<ClusterInfo>(200)
            .fails(&[503]),
        change_cluster,
    );
    table.put(
        "/cluster/{node}/invite",
        op(
            "cluster",
            "Returns 200 for a member. For any other node, the error explains how to join.",
        )
        .json::<ClusterInfo>(200)
        .fails(&[409]),
        invite,
    );
    table.get(
        "/cluster/homes",
        op("cluster", "Shows where persistent sessions are served, and their copies.")
            .json::<HomesInfo>(200),
        homes,
    );
    table.post(
        "/cluster/rebalance",
        op("cluster", "Starts to even out the persistent sessions, and returns the plan.")
            .body::<RebalanceRequest>()
            .json::<BalancingInfo>(200)
            .fails(&[409, 503]),
        rebalance,
    );
    table.get("/nodes", op("cluster", "Lists all members.").list::<NodeInfo>(200), nodes);
    table.get(
        "/nodes/{name}",
        op("cluster", "Shows a member.").json::<NodeInfo>(200).fails(&[404]),
        node,
    );
    membership(table);
}

pub(super) async fn homes(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(shared.node.homes().await))
}

async fn rebalance(
    shared: web::Data<Shared>,
    Body(request): Body<RebalanceRequest>,
) -> ApiResult<HttpResponse> {
    shared.node.barrier().await?;
    let (mut plan, start) = shared.node.plan_rebalance().await;
    if let Some(start) = start.filter(|_| !request.dry_run) {
        shared.node.propose(vec![start]).await?;
        (plan.state, plan.advice) = (BalancingState::Moving, None);
    }
    Ok(HttpResponse::Ok().json(plan))
}

/// Registers the endpoints that change membership or leadership.
fn membership(table: &mut Table) {
    table.post(
        "/cluster/init",
        op(
            "cluster",
            "Creates a new cluster on a node that has none. On a member, it does nothing.",
        )
        .body::<InitCluster>()
        .json::<InitClusterAnswer>(200)
        .fails(&[409]),
        init,
    );
    table.post(
        "/cluster/join",
        op("cluster", "Joins a node that has no cluster to an existing one. Fails on a member.")
            .body::<JoinCluster>()
            .empty(204)
            .fails(&[409]),
        join,
    );
    table.delete(
        "/cluster/{node}/force_leave",
        op("cluster", "Removes a member, running or not. Its data stays on its disk.")
            .empty(204)
            .fails(&[404, 409, 503]),
        force_leave,
    );
    table.post(
        "/cluster/transfer_leader",
        op("cluster", "Transfers leadership to another voter, as needed before maintenance.")
            .body::<TransferLeaderRequest>()
            .empty(204)
            .fails(&[404, 409, 503]),
        transfer_leader,
    );
}

/// Handles `POST /cluster/init` on a node that already has a cluster: it does nothing, so that
/// installers can repeat it. The `waiting` module handles it on a node without a cluster.
async fn init(shared: web::Data<Shared>, _: Body<InitCluster>) -> HttpResponse {
    let cluster = shared.node.cluster_name().to_string();
    HttpResponse::Ok().json(InitClusterAnswer { cluster, founded: false })
}

async fn join(shared: web::Data<Shared>, _: Body<JoinCluster>) -> ApiResult<HttpResponse> {
    let message = format!(
        "{} is a member of cluster {:?} already; to move it, let it leave, and start it with an empty \
         data folder",
        shared.node.name(),
        shared.node.cluster_name()
    );
    Err(ApiError::new(409, "CONFLICT", message))
}

pub(super) async fn cluster(shared: web::Data<Shared>) -> HttpResponse {
    let info = info(&shared);
    tagged(info.revision, info)
}

/// The cluster's description, as set with PUT `/cluster`.
pub(crate) fn description(shared: &Shared) -> String {
    let read = |state: &spanmq_state::State| {
        serde_json::from_str(&state.cluster().setting(DESCRIPTION)?.value).ok()
    };
    shared.node.get(read).unwrap_or_default()
}

fn info(shared: &Shared) -> ClusterInfo {
    let view = shared.node.cluster();
    ClusterInfo {
        name: shared.node.cluster_name().to_string(),
        // Read it first, so that it does not cover a later description.
        revision: shared.node.get(|state| state.revision_of(&Subject::Setting(DESCRIPTION.into()))),
        description: description(shared),
        nodes: view.members.iter().map(|member| member.name.to_string()).collect(),
        this: shared.node.name().to_string(),
        leader: leader(&view),
        term: view.term,
        applied: view.applied,
        quorum: view.quorum,
        failures_tolerated: view.failures_tolerated,
        settled: view.settled,
        election_advice: view.election_advice,
        links_from_file: shared.config.links_from_file,
        mqtt_addresses: shared.node.get(crate::addresses::of_members),
    }
}

async fn change_cluster(
    shared: web::Data<Shared>,
    seen: Seen,
    Body(change): Body<ChangeCluster>,
) -> ApiResult<HttpResponse> {
    let own = shared.node.cluster_name();
    if let Some(name) = change.name.filter(|name| **name != *own) {
        let message = format!(
            "Field name: {name:?} is not {own:?}; the name of a cluster is fixed, because links from \
             other clusters refer to it"
        );
        return Err(ApiError::bad_request(message));
    }
    if let Some(description) = change.description {
        if description.len() > DESCRIPTION_BYTES_MAX {
            let message = format!("Field description: use up to {DESCRIPTION_BYTES_MAX} bytes");
            return Err(ApiError::bad_request(message));
        }
        let value = Some(serde_json::Value::from(description).to_string().into());
        let command = ClusterCommand::PutSetting { key: DESCRIPTION.into(), value };
        let subject = ("description", Subject::Setting(DESCRIPTION.into()));
        seen.commit(&*shared.node, subject, vec![Command::Cluster(command)]).await?;
    }
    Ok(cluster(shared).await)
}

/// Handles EMQX's request to invite a node, which succeeds only if the node is already a member. In
/// SpanMQ a new node must itself ask to join, with a token.
async fn invite(shared: web::Data<Shared>, name: web::Path<String>) -> ApiResult<HttpResponse> {
    let view = shared.node.cluster();
    if member(&view, &name).is_ok() {
        return Ok(HttpResponse::Ok().json(info(&shared)));
    }
    let own = view.members.iter().find(|member| member.id == shared.node.id());
    let seed = own.map_or("HOST:PORT", |member| &member.cluster_addr);
    let message = format!(
        "{} is not a member, and nodes cannot be invited: create a token (POST /cluster/join_token, or \
         `spanmq cluster token`), and start that node with --join {seed} --join-token TOKEN",
        &**name
    );
    Err(ApiError::new(409, "CONFLICT", message))
}

fn leader(view: &ClusterView) -> Option<String> {
    let leader = view.members.iter().find(|member| Some(member.id) == view.leader);
    leader.map(|member| member.name.to_string())
}

pub(super) async fn nodes(shared: web::Data<Shared>) -> HttpResponse {
    let facts = facts(&*shared.node, |_| true).await;
    let view = shared.node.cluster();
    let rows = view.members.iter().map(|member| row(member, facts.get(&*member.name)));
    HttpResponse::Ok().json(rows.collect::<Vec<_>>())
}

async fn node(shared: web::Data<Shared>, name: web::Path<String>) -> ApiResult<HttpResponse> {
    let view = shared.node.cluster();
    let member = member(&view, &name)?;
    let facts = facts(&*shared.node, |of| *of == **name).await;
    Ok(HttpResponse::Ok().json(row(member, facts.get(&*member.name))))
}

fn member<'a>(view: &'a ClusterView, name: &str) -> ApiResult<&'a MemberView> {
    let member = view.members.iter().find(|member| *member.name == *name);
    member.ok_or_else(|| ApiError::not_found(format!("Node not found: {name}")))
}

async fn force_leave(
    shared: web::Data<Shared>,
    name: web::Path<String>,
) -> ApiResult<HttpResponse> {
    let id = member(&shared.node.cluster(), &name)?.id;
    shared.node.remove_member(id).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn transfer_leader(
    shared: web::Data<Shared>,
    Body(request): Body<TransferLeaderRequest>,
) -> ApiResult<HttpResponse> {
    let view = shared.node.cluster();
    let to = match &request.node {
        Some(name) => Some(member(&view, name)?.id),
        None => None,
    };
    shared.node.transfer_leader(to).await?;
    Ok(HttpResponse::NoContent().finish())
}

fn row(member: &MemberView, facts: Option<&Facts>) -> NodeInfo {
    let version = facts.map_or_else(|| member.version.to_string(), |facts| facts.version.clone());
    NodeInfo {
        node: member.name.to_string(),
        id: member.id,
        node_status: if member.running { "running" } else { "stopped" }.to_owned(),
        role: member.role.to_owned(),
        cluster_addr: member.cluster_addr.to_string(),
        api_addr: member.api_addr.to_string(),
        version,
        commit: facts.map(|facts| facts.commit.clone()),
        term: facts.map(|facts| facts.term),
        applied: facts.map(|facts| facts.applied),
        connections: facts.map(|facts| facts.connections),
        memory_used: facts.and_then(|facts| facts.memory_used),
        uptime: facts.map(|facts| facts.uptime_ms),
        clock_offset_ms: facts.map(|facts| facts.clock_offset_ms),
        expiry_clock_offset_ms: facts.map(|facts| facts.expiry_offset_ms),
    }
}
