//! Workloads of one cluster of three nodes: what goes through its log, and what a dead node costs.

mod carried;
mod connect;
mod homes;
mod kill;
mod rabbitmq;
mod retained;
mod returning;
mod routes;
mod storm;
mod subscribe;

use std::time::Duration;

use anyhow::bail;

use crate::report::Numbers;
use crate::wire::Version;

/// Names and meanings, as shown by `bench list` and in the report.
pub(crate) const WORKLOADS: &[(&str, &str)] = &[
    (
        "xsub",
        "200 clients on three nodes subscribe, one filter a packet, one packet under way each",
    ),
    ("xconn", "10,000 connects (window 90) to three nodes"),
    ("xroute", "routes made through three nodes, then a fourth joins; --routes says how many"),
    ("xret", "1 KiB retained, QoS 1, through three nodes, while others subscribe"),
    ("xvia", "x1 to persistent sessions whose clients are connected to another node, and at home"),
    ("xstorm", "10,000 clients of a killed follower connect to the other two nodes, all at once"),
    ("xkill", "20 + 20 persistent sessions on three nodes, 1,000 msg/s QoS 1, kill -9 of one node"),
    ("xlost", "the same, and the node never returns; beside RabbitMQ's quorum queues if installed"),
    ("xdrain", "the same load while a node is drained, and while it takes its sessions back"),
    ("xcopy", "x1 to persistent sessions with three copies, and with one"),
    ("xmove", "the leader is killed with 100,000 sessions for which 1 GB waits"),
    ("xplan", "xdrain of such a leader"),
];

/// Names of clients, each with its number.
fn names(role: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("bench-{role}{number}")).collect()
}

/// Runs `workload` once, with fresh processes for each of its steps.
pub(crate) fn run(
    workload: &str,
    binary: &str,
    version: Version,
    length: Duration,
    route_counts: &[usize],
) -> anyhow::Result<Vec<(String, Numbers)>> {
    let one = |numbers| vec![(workload.to_owned(), numbers)];
    match workload {
        "xsub" => subscribe::run(binary, version, length).map(one),
        "xroute" => {
            let step = |count: &usize| {
                Ok((format!("xroute {count}"), routes::run(binary, *count, version)?))
            };
            route_counts.iter().map(step).collect()
        }
        "xconn" => connect::run(binary, version).map(one),
        "xret" => retained::run(binary, version, length).map(one),
        "xvia" => carried::run(binary, version, length).map(one),
        "xlost" => homes::lost(binary),
        "xdrain" => homes::drained(binary, version),
        "xcopy" => homes::cost(binary, version, length).map(one),
        "xmove" => homes::large_killed(binary, version).map(one),
        "xplan" => homes::large_drained(binary, version).map(one),
        "xstorm" => storm::run(binary, version).map(one),
        "xkill" => [("xkill leader", true), ("xkill follower", false)]
            .into_iter()
            .map(|(name, leads)| Ok((name.to_owned(), kill::run(binary, version, leads)?)))
            .collect(),
        _ => bail!("no workload {workload:?}; `bench list` shows them"),
    }
}
