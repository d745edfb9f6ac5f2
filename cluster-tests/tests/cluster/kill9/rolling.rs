//! A rolling restart under load, as docs/operations.md describes it: each node is drained, restarted,
//! and the next one follows when the cluster is healthy.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::client::Version;
use cluster_tests::harness::NodeOptions;
use cluster_tests::harness::{Cluster, on_node};
use cluster_tests::streams::{self, Load, Publisher, Subscriber};
use serde_json::json;

use super::report;

#[test]
fn a_rolling_restart_loses_nothing_acknowledged() -> anyhow::Result<()> {
    under_load(Cluster::start("rolling", 3)?, restart_all)?.check_complete()
}

#[test]
fn a_rolling_restart_without_copies_loses_nothing_acknowledged() -> anyhow::Result<()> {
    under_load(Cluster::start_with("single", 3, &NodeOptions::without_copies())?, restart_all)?
        .check_complete()
}

// The scenario: a node stops just as the clients from another, draining node connect to it.
#[test]
fn stopping_a_node_while_clients_connect_loses_nothing_acknowledged() -> anyhow::Result<()> {
    under_load(Cluster::start("stopping", 3)?, stop_while_clients_connect)?.check_complete()
}

fn under_load(
    mut cluster: Cluster,
    restart: fn(&mut Cluster, &Load) -> anyhow::Result<()>,
) -> anyhow::Result<streams::Outcome> {
    let load = Load::new(cluster.nodes.iter().map(|node| node.mqtt_port()).collect());
    let subscribers = [
        Subscriber::new("all-v5", Version::V5, "kill9/#", 1),
        Subscriber::new("all-v3", Version::V311, "kill9/#", 1),
        Subscriber::new("late", Version::V5, "kill9/V5/#", 1).absent(),
    ];
    let publishers = [Publisher::new(Version::V5, 1), Publisher::new(Version::V311, 1)];
    let outcome = streams::run(&load, publishers.into(), subscribers.into(), || {
        restart(&mut cluster, &load)
    })?;
    report(&format!(
        "{}: {} messages, {} connections",
        cluster.name,
        outcome.messages(),
        load.connections()
    ));
    Ok(outcome)
}

fn restart_all(cluster: &mut Cluster, load: &Load) -> anyhow::Result<()> {
    load.wait_running()?;
    for index in 0..cluster.nodes.len() {
        let (name, other) = (cluster.nodes[index].options.name.clone(), (index + 1) % 3);
        on_node(&cluster.nodes[index], &["cluster", "drain", "--timeout", "30s"], 0)
            .with_context(|| name.clone())?;
        let ready = cluster.nodes[index].rest().get("/readyz")?;
        ensure!(ready.status == 503, "{name} is drained but still ready: {}", ready.text);
        let view = cluster.nodes[other].rest().get("/cluster")?.expect(200)?;
        ensure!(view["leader"] != *name, "{name} is drained but still the leader");
        cluster.nodes[index].stop()?;
        cluster.nodes[index].start()?;
        let healthy = ["cluster", "status", "--wait", "healthy", "--timeout", "30s"];
        on_node(&cluster.nodes[other], &healthy, 0).with_context(|| name.clone())?;
        load.pause(Duration::from_millis(300))?;
    }
    Ok(())
}

fn stop_while_clients_connect(cluster: &mut Cluster, load: &Load) -> anyhow::Result<()> {
    for round in 0..6 {
        load.wait_running()?;
        let (from, to) = (round % 3, (round + 1) % 3);
        let drain = format!("/nodes/{}/drain", cluster.nodes[from].options.name);
        cluster.nodes[from].rest().post(&drain, &json!({}))?.expect(200)?;
        load.pause(Duration::from_millis(15 * round as u64))?;
        cluster.nodes[to].stop()?;
        cluster.nodes[to].start()?;
        cluster.nodes[from].rest().delete(&drain)?.expect(200)?;
        let healthy = ["cluster", "status", "--wait", "healthy", "--timeout", "30s"];
        on_node(&cluster.nodes[from], &healthy, 0).with_context(|| format!("round {round}"))?;
    }
    Ok(())
}
