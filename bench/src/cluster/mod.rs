//! Workloads for a cluster: operations that go through the Raft log, node failures and growth.

mod connect;
pub(crate) mod devices;
pub(crate) mod growth;
mod homes;
mod kill;
mod mesh;
mod offline;
mod rabbitmq;
mod relayed;
mod retained;
mod retained_memory;
mod returning;
mod routes;
mod storm;
mod subscribe;

use std::time::Duration;

use anyhow::bail;

use crate::report::Numbers;
use crate::wire::Version;

/// Workload names and descriptions, as shown by `bench list` and in the report.
pub(crate) const WORKLOADS: &[(&str, &str)] = &[
    ("xfleet", "1,000 persistent pairs on three nodes, QoS 1, 2,000 messages/s, default window"),
    ("xfleetmax", "xfleet saturated, with one undelivered message for each pair"),
    ("xfleetgroup", "xfleet with 3,000 devices and 3,000 messages/s, to a shared group of six"),
    ("xfleet0", "xfleet with clean sessions, QoS 0 and 3,000 messages/s"),
    (
        "xsub",
        "200 clients on three nodes subscribe, one filter per packet, one packet in flight each",
    ),
    ("xconn", "10,000 connects (window 90) to three nodes"),
    ("xroute", "routes added on three nodes, then a fourth joins; --routes sets their number"),
    ("xret", "1 KiB retained, QoS 1, through three nodes, while others subscribe"),
    ("xretmem", "one node stores 300,000 retained messages of 1 KiB, replays them and restarts"),
    ("xvia", "x1 to persistent sessions, with clients relayed and with clients connected directly"),
    ("xstorm", "10,000 clients of a killed follower connect to the other two nodes, all at once"),
    ("xkill", "20 + 20 persistent sessions on three nodes, 1,000 msg/s QoS 1, kill -9 of one node"),
    ("xlost", "xkill without a restart; compared with RabbitMQ's quorum queues if installed"),
    ("xdrain", "the load of xkill while a node is drained and then takes its sessions back"),
    ("xcopy", "x1 to persistent sessions with three copies, and with one"),
    ("xmove", "kills a leader that has 100,000 sessions with 1 GB of queued messages"),
    ("xplan", "drains a leader that has 100,000 sessions with 1 GB of queued messages"),
    ("xgrow", "3,000 persistent clients, 3,000 msg/s QoS 1: three nodes, three join, one dies"),
    ("xscale", "CPU when idle, per connect and per message of xgrow; see --nodes and --measure"),
    ("xmillion", "a million offline sessions on six nodes, one dies, one joins; see --sessions"),
    (
        "xbacklog",
        "2 GiB for 10,000 offline sessions on nodes with little memory: fill, kill, drain",
    ),
    ("xoutage", "1 GB of 100-byte messages for a dead link, with little memory: fill, kill, drain"),
];

/// `count` numbered client IDs.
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
        "xretmem" => retained_memory::run(binary, version).map(one),
        "xvia" => relayed::run(binary, version, length).map(one),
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
