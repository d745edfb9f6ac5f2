//! `/prometheus/stats`: this node's metrics in text format 0.0.4. Names have the prefix `spanmq_`,
//! counters end in `_total`, and values use base units. Topics are never labels, and client IDs only
//! for a few backlogs, which keeps cardinality low.

mod auth_services;
mod backlogs;
mod links;
mod passwords;
mod process;
mod sites;
mod text;

use actix_web::{HttpResponse, web};
use spanmq_mqtt::metrics::Metrics;

use super::metrics::{GAUGES, replicated};
use crate::ports::Node;
use crate::question::numbers::of_broker;
use crate::shared::Shared;
use crate::table::{Table, op};
use text::{Kind, Text};

/// Groups of broker counters that are exported as one labelled metric: (name prefix, metric, label,
/// help).
const FAMILIES: [(&str, &str, &str, &str); 4] = [
    (
        "messages_dropped_",
        "messages_dropped_total",
        "reason",
        "Messages that did not reach a session.",
    ),
    (
        "refused_",
        "connections_refused_total",
        "reason",
        "Connections refused by a limit or a revocation check.",
    ),
    ("closed_", "connections_closed_total", "reason", "Connections closed by the broker."),
    ("connects_", "connects_total", "result", "CONNECT packets by result."),
];

/// Names and help texts of the gauges that count items in the replicated state. Their values are
/// the same on all nodes, so aggregate them with max, not sum.
const SIZES: [(&str, &str); 7] = [
    ("routes", "Topic filters with subscribers somewhere in the cluster; the same on all nodes."),
    (
        "cluster_sessions",
        "Sessions in the cluster; the same on all nodes. A single-node cluster omits sessions that end with their connection.",
    ),
    ("retained_messages", "Retained messages; the same on all nodes."),
    ("retained_bytes", "Bytes of retained messages; the same on all nodes."),
    ("links", "Configured links; the same on all nodes."),
    ("learnt_routes", "Routes learnt from all remotes; the same on all nodes."),
    ("alarms", "Active alarms; the same on all nodes."),
];

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/prometheus/stats",
        op("monitoring", "Exports this node's metrics for Prometheus.").text(200),
        stats,
    );
}

async fn stats(shared: web::Data<Shared>) -> HttpResponse {
    let mut text = Text::default();
    broker(&mut text, &*shared.node);
    cluster(&mut text, &shared);
    auth_services::write(&mut text, &shared.node.auth_services());
    backlogs::write(&mut text, &*shared.node);
    passwords::write(&mut text, &shared.node.passwords());
    process::write(&mut text, &shared.node.process());
    certificates(&mut text, &*shared.node);
    local_alarms(&mut text, &*shared.node);
    links::write(&mut text, &*shared.node);
    sites::write(&mut text, &*shared.node);
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(text.finish())
}

fn broker(text: &mut Text, node: &dyn Node) {
    for (name, value) in of_broker(node) {
        let help = Metrics::help(&name).unwrap_or("See /metrics of the API.");
        if GAUGES.contains(&name.as_str()) {
            text.add(Kind::Gauge, &name, help, &[], value as f64);
            continue;
        }
        let family = FAMILIES.iter().find(|(prefix, ..)| name.starts_with(prefix));
        match family {
            Some((prefix, metric, label, help)) => {
                let labels = [(*label, name.trim_start_matches(prefix))];
                text.add(Kind::Counter, metric, help, &labels, value as f64);
            }
            None => {
                let metric = format!("{name}_total");
                text.add(Kind::Counter, &metric, help, &[], value as f64);
            }
        }
    }
}

/// Counts the alarms that `spanmq_alarms` misses, because this node cannot store them.
fn local_alarms(text: &mut Text, node: &dyn Node) {
    let is_stored = |name: &str| {
        node.get(|state| {
            state.alarms().standing().any(|it| it.node == node.id() && *it.name == *name)
        })
    };
    let count = node.local_alarms().iter().filter(|alarm| !is_stored(alarm.name)).count();
    let help = "Active alarms that only this node knows, such as `disk_full`.";
    text.add(Kind::Gauge, "local_alarms", help, &[], count as f64);
}

fn certificates(text: &mut Text, node: &dyn Node) {
    let ends = node.recent_certificates().into_iter().filter_map(|it| {
        let end = humantime::parse_rfc3339(it.expires_at.as_deref()?).ok()?;
        Some(((it.usage, it.source), end.duration_since(std::time::UNIX_EPOCH).ok()?))
    });
    // Several listeners may use one file.
    for ((usage, source), end) in std::collections::BTreeMap::from_iter(ends) {
        let help = "When a certificate that this node presents or trusts expires, in Unix time.";
        let labels = [("usage", &*usage), ("source", &*source)];
        let name = "certificate_expiry_timestamp_seconds";
        text.add(Kind::Gauge, name, help, &labels, end.as_secs_f64());
    }
}

fn cluster(text: &mut Text, shared: &Shared) {
    let view = shared.node.cluster();
    let gauge = |text: &mut Text, name: &str, help: &str, value: f64| {
        text.add(Kind::Gauge, name, help, &[], value);
    };
    let build = [("version", env!("CARGO_PKG_VERSION")), ("commit", shared.node.commit())];
    text.add(Kind::Gauge, "build_info", "Version and commit; always 1.", &build, 1.0);
    let help = "The cluster of this node, to group its other series by; always 1.";
    text.add(
        Kind::Gauge,
        "cluster_info",
        help,
        &[("cluster_name", &shared.node.cluster_name())],
        1.0,
    );
    let up = shared.started.elapsed().as_secs_f64();
    gauge(text, "uptime_seconds", "Time since this node's API started.", up);
    let ahead = spanmq_mqtt::ahead_of_wall_ms() as f64 / 1_000.0;
    let help = "How far the expiry clock for sessions, wills and retained messages is ahead of the wall clock.";
    gauge(text, "expiry_clock_offset_seconds", help, ahead);
    let quorum = f64::from(u8::from(view.quorum));
    gauge(text, "cluster_quorum", "1 while a majority is reachable.", quorum);
    let tolerated = view.failures_tolerated as f64;
    gauge(text, "cluster_failures_tolerated", "How many further members may fail.", tolerated);
    for (state, running) in [("running", true), ("stopped", false)] {
        let count = view.members.iter().filter(|member| member.running == running).count();
        let help = "Members by state, as seen from this node.";
        text.add(Kind::Gauge, "cluster_members", help, &[("state", state)], count as f64);
    }
    let sites = shared.node.get(|state| spanmq_sites::Site::names(state).count());
    gauge(text, "sites", "Sites that this hub has invited and not revoked.", sites as f64);
    let leads = f64::from(u8::from(view.leader == Some(shared.node.id())));
    gauge(text, "raft_leader", "1 on the leader.", leads);
    gauge(text, "raft_term", "Raft term; grows with each election.", view.term as f64);
    gauge(text, "raft_applied_index", "Last Raft index applied here.", view.applied as f64);
    for (name, value) in replicated(&*shared.node) {
        let help = SIZES.iter().find(|(size, _)| *size == name).map(|(_, help)| *help);
        let help = help.unwrap_or("Size of the replicated state; the same on all nodes.");
        gauge(text, &name, help, value as f64);
    }
}
