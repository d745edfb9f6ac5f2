//! Replicated sessions: their behaviour when nodes fail, and the operator's status and commands.

mod balancing;
mod failures;
mod groups;
mod growth;
mod links;
mod monitoring;
mod moves;
mod one_copy;
mod operations;
mod overload;
mod requests;
mod restarts;
mod slow_nodes;
mod standby;
mod state;
mod timers;
mod volatile;

use std::ops::Range;

use anyhow::{Context, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};
use cluster_tests::streams::{self, Load};
use serde_json::Value;

const PUBREC: u8 = 5;
const PUBREL: u8 = 6;
const PUBCOMP: u8 = 7;

fn with(config: &str) -> NodeOptions {
    NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() }
}

/// Creates an offline persistent session `name` on `node`, subscribed to the topic `name`.
fn offline_session(node: &Node, name: &str) -> anyhow::Result<()> {
    let (mut client, _) = Client::connect(node.mqtt_port(), &Connect::new(name).persistent())?;
    client.subscribe(name, 2)?;
    client.disconnect()
}

fn publish(node: &Node, name: &str, numbers: Range<u8>) -> anyhow::Result<()> {
    let mut publisher = Client::simple(node.mqtt_port(), "")?;
    for number in numbers {
        ensure!(publisher.publish(name, &[number], 2)? == 0, "{number} was refused");
    }
    Ok(())
}

/// Resumes the session `name`, and checks that its queue holds exactly the messages `numbers`.
fn collect(node: &Node, name: &str, numbers: Range<u8>) -> anyhow::Result<()> {
    let connect = Connect::new(name).persistent();
    let (mut client, present) =
        eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), &connect))?;
    ensure!(present, "the session of {name} is gone");
    for number in numbers {
        assert_eq!(client.payload()?, [number]);
    }
    client.expect_silence()
}

/// Waits until `node` reports a home whose name starts with `name` and that satisfies `holds`.
fn wait_for_home(node: &Node, name: &str, holds: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
    eventually(WAIT_TIMEOUT, || {
        let all = node.rest().get("/cluster/homes")?.expect(200)?;
        let mut homes = all["homes"].as_array().into_iter().flatten();
        let is_meant = |home: &Value| home["home"].as_str().is_some_and(|it| it.starts_with(name));
        homes.find(|home| is_meant(home) && holds(home)).cloned().with_context(|| all.to_string())
    })
}

fn is_elsewhere(home: &Value) -> bool {
    home["server"] != home["home"] && home["state"] != "unavailable"
}

fn destroy(node: &mut Node) -> anyhow::Result<()> {
    node.kill();
    Ok(std::fs::remove_dir_all(node.data_dir())?)
}

/// Runs `faults` under load, and checks that no message is lost, reordered or duplicated.
fn under_load(
    cluster: &mut Cluster,
    faults: impl FnOnce(&mut Cluster, &Load) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let load = Load::new(cluster.nodes.iter().map(Node::mqtt_port).collect());
    let (publishers, subscribers) = streams::clients(8);
    streams::run(&load, publishers, subscribers, || {
        load.wait_running()?;
        faults(cluster, &load)
    })?
    .check()
}
