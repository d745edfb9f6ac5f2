//! `/metrics` (counters) and `/stats` (gauges) of all nodes, as JSON.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{AggregateQuery, NodeNumbers};

use crate::error::ApiResult;
use crate::ports::Node;
use crate::question::numbers::{LINK_GAUGES, Numbers};
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

/// The broker metrics that are gauges. All others are counters.
pub(crate) const GAUGES: [&str; 15] = [
    "bans",
    "connections",
    "connections_pending",
    "claims_running",
    "claims_waiting",
    "retained_disk_bytes",
    "disk_free_bytes",
    "disk_reserve_bytes",
    "clients",
    "clients_carried",
    "sessions",
    "subscriptions",
    "homes_served",
    "home_copies_missing",
    "stepped_aside",
];

fn is_gauge(name: &str) -> bool {
    GAUGES.contains(&name) || LINK_GAUGES.contains(&name)
}

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/metrics",
        op("monitoring", "Shows each node's MQTT counters and link totals since the node started.")
            .query::<AggregateQuery>()
            .list::<NodeNumbers>(200)
            .fails(&[400]),
        metrics,
    );
    table.get(
        "/stats",
        op("monitoring", "Shows each node's current gauges.")
            .query::<AggregateQuery>()
            .list::<NodeNumbers>(200)
            .fails(&[400]),
        stats,
    );
}

async fn metrics(
    shared: web::Data<Shared>,
    query: web::Query<AggregateQuery>,
) -> ApiResult<HttpResponse> {
    let rows = rows(&shared, |name| !is_gauge(name)).await;
    Ok(answer(rows, query.aggregate == Some(true)))
}

async fn stats(
    shared: web::Data<Shared>,
    query: web::Query<AggregateQuery>,
) -> ApiResult<HttpResponse> {
    let mut rows = rows(&shared, is_gauge).await;
    // Take the gauges of the replicated state from this node only, instead of summing them over all
    // nodes, because every node has the same values.
    let replicated = replicated(&*shared.node);
    if query.aggregate == Some(true) {
        let mut sum = sum(rows);
        sum.numbers.extend(replicated);
        return Ok(HttpResponse::Ok().json([sum]));
    }
    rows.iter_mut().filter(|row| row.reachable).for_each(|row| {
        row.numbers.extend(replicated.clone());
    });
    Ok(HttpResponse::Ok().json(rows))
}

async fn rows(shared: &Shared, wanted: impl Fn(&str) -> bool) -> Vec<NodeNumbers> {
    let (found, unreachable) = gather::<Numbers>(&*shared.node, &Question::Numbers, None).await;
    let reachable = found.into_iter().map(|(node, mut numbers)| {
        numbers.retain(|name, _| wanted(name));
        NodeNumbers { node: Some(node), reachable: true, numbers }
    });
    let unreachable = unreachable.into_iter().map(|node| NodeNumbers {
        node: Some(node),
        reachable: false,
        numbers: Numbers::new(),
    });
    let mut rows: Vec<NodeNumbers> = reachable.chain(unreachable).collect();
    rows.sort_by(|a, b| a.node.cmp(&b.node));
    rows
}

fn answer(rows: Vec<NodeNumbers>, aggregate: bool) -> HttpResponse {
    match aggregate {
        true => HttpResponse::Ok().json([sum(rows)]),
        false => HttpResponse::Ok().json(rows),
    }
}

fn sum(rows: Vec<NodeNumbers>) -> NodeNumbers {
    let mut sum = NodeNumbers { node: None, reachable: true, numbers: Numbers::new() };
    for row in rows {
        sum.reachable &= row.reachable;
        for (name, value) in row.numbers {
            *sum.numbers.entry(name).or_default() += value;
        }
    }
    sum
}

/// Gauges for the size of this node's replicated state: routes, sessions, retained messages and so
/// on.
pub(crate) fn replicated(node: &dyn Node) -> Numbers {
    let withheld = node.broker().withheld_route_count() as u64;
    node.get(|state| {
        let remote = state.remotes().peers().map(|(_, peer)| peer.routes()).sum::<u64>();
        let counts = [
            ("routes", state.routes().filters() + withheld),
            ("cluster_sessions", state.sessions().count()),
            ("retained_messages", state.retained().count()),
            ("retained_bytes", state.retained().bytes()),
            ("links", state.links().list().len() as u64),
            ("learnt_routes", remote),
            ("alarms", state.alarms().standing().len() as u64),
        ];
        let signed = |count| i64::try_from(count).unwrap_or(i64::MAX);
        counts.map(|(name, count)| (name.to_owned(), signed(count))).into()
    })
}
