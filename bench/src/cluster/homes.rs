//! The workloads `xlost`, `xdrain`, `xcopy`, `xmove` and `xplan`, which measure failover times and
//! the overhead of session replication.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::rabbitmq::Rabbits;
use super::{kill, names, offline};
use crate::clients::Clients;
use crate::event_loop::Net;
use crate::fleet::{Fleet, SETTLE, eventually, without_balancing};
use crate::process::Monitored;
use crate::report::Numbers;
use crate::scenario::Shape;
use crate::wire::Version;
use crate::workload::shape;

const SESSIONS: usize = 100_000;
/// The number of queued 1,000-byte messages per session.
const QUEUED: usize = 10;
const ROLES: [(&str, usize); 2] = [("leader", 0), ("follower", 1)];

/// The `xlost` workload: kills a node permanently under load. Uses MQTT 3.1.1, because RabbitMQ
/// 3.10 has no MQTT 5.
pub(super) fn lost(binary: &str) -> anyhow::Result<Vec<(String, Numbers)>> {
    let mut runs = Vec::new();
    for (role, behind) in ROLES {
        let mut fleet = Fleet::start(binary, "bench", 3)?;
        let numbers = kill::during(fleet.mqtt(), Version::V311, || {
            fleet.leader(0).map(|leader| fleet.kill((leader + behind) % 3))
        })?;
        runs.push((format!("xlost SpanMQ {role}"), numbers));
    }
    if let Some(mut rabbits) = Rabbits::start()? {
        runs.push((
            "xlost RabbitMQ".to_owned(),
            kill::during(rabbits.mqtt(), Version::V311, || rabbits.kill_last())?,
        ));
    }
    Ok(runs)
}

pub(super) fn drained(binary: &str, version: Version) -> anyhow::Result<Vec<(String, Numbers)>> {
    let one = |(role, behind)| {
        let fleet = Fleet::start(binary, "bench", 3)?;
        let numbers = kill::during(fleet.mqtt(), version, || {
            fleet.drain_and_return((fleet.leader(0)? + behind) % 3)
        })?;
        Ok((format!("xdrain {role}"), numbers))
    };
    ROLES.into_iter().map(one).collect()
}

pub(super) fn cost(binary: &str, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    // Returns the CPU time per message at full load, and the p99 PUBACK latency at 5,000
    // messages/s.
    let with = |config: &str| -> anyhow::Result<(f64, f64)> {
        let fleet = Fleet::start_with(binary, "bench", 3, Ipv4Addr::LOCALHOST.into(), config)?;
        let (publish, mut subscribe) = (fleet.mqtt(), fleet.mqtt());
        subscribe.rotate_left(1);
        let warm = |workload: &str| {
            let shape = Shape { keep: true, ..shape(workload).context("no such shape")? };
            let mut clients = Clients::connect(&publish, &subscribe, workload, version, shape)?;
            clients.run(Duration::from_secs(1)).map(|_| clients)
        };
        let answered = warm("lat")?.run(length)?.answered.value_at_quantile(0.99) as f64 / 1e3;
        let (mut clients, cpu) = (warm("q1")?, fleet.cpu()?);
        let delivered = clients.run(length)?.delivered() as f64;
        Ok((fleet.cpu()?.saturating_sub(cpu).as_secs_f64() * 1e6 / delivered, answered))
    };
    let (three, one) = (with("session.copies = 3")?, with("session.copies = 1")?);
    Ok(vec![
        ("CPU µs each", three.0),
        ("with one copy", one.0),
        ("of it", three.0 / one.0),
        ("PUBACK p99 ms at 5,000/s", three.1),
        ("with one copy", one.1),
    ])
}

pub(super) fn large_killed(binary: &str, version: Version) -> anyhow::Result<Numbers> {
    let (mut fleet, victim) = large(binary, version)?;
    let (other, killed) = ([fleet.mqtt()[(victim + 1) % 3]], Instant::now());
    fleet.kill(victim);
    eventually(SETTLE, || Net::new()?.connect(&other, version, &names("absent", 1), 1, true))?;
    Ok(vec![("first CONNACK s", killed.elapsed().as_secs_f64())])
}

pub(super) fn large_drained(binary: &str, version: Version) -> anyhow::Result<Numbers> {
    let (fleet, node) = large(binary, version)?;
    kill::during(fleet.mqtt(), version, || fleet.drain_and_return(node))
}

/// Starts three nodes and gives the leader [`SESSIONS`] offline sessions with queued messages.
/// Balancing is off, so that they stay there. Returns the cluster and the leader's index.
fn large(binary: &str, version: Version) -> anyhow::Result<(Fleet, usize)> {
    let config = without_balancing(binary)?;
    let fleet = Fleet::start_with(binary, "bench", 3, Ipv4Addr::LOCALHOST.into(), config)?;
    let (leader, sessions) = (fleet.leader(0)?, names("absent", SESSIONS));
    let home = [fleet.mqtt()[leader]];
    offline::create(&home, version, &sessions)?;
    offline::fill(&home, version, &sessions, (QUEUED, 1_000))?;
    fleet.wait_for_copies()?;
    Ok((fleet, leader))
}
