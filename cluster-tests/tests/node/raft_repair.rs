//! `spanmq repair` on a Raft log that has lost synced entries. A single node keeps its queues.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, eventually};
use serde_json::json;

use crate::damage::repair;

const CLIENTS: [&str; 2] = ["early-keeper", "late-keeper"];

/// Gives each client a session with the queued message "first".
fn fill(node: &Node) -> Result<()> {
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    for name in CLIENTS {
        let (mut client, _) = Client::connect(node.mqtt_port(), &Connect::new(name).persistent())?;
        client.subscribe(name, 1)?;
        client.disconnect()?;
        ensure!(publisher.publish(name, b"first", 1)? == 0);
        publisher.publish_retained(&format!("value/{name}"), b"kept", 1)?;
    }
    Ok(())
}

/// Starts the node, and checks that the sessions have kept their queues and subscriptions.
fn expect_queues(node: &mut Node) -> Result<()> {
    node.start()?;
    // What the first start has put right must last.
    node.stop()?;
    node.start()?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    for name in CLIENTS {
        ensure!(publisher.publish(name, b"second", 1)? == 0, "{name} is not subscribed");
        let (mut client, present) =
            Client::connect(node.mqtt_port(), &Connect::new(name).persistent())?;
        ensure!(present, "{name} has no session");
        ensure!(client.payload()? == b"first" && client.payload()? == b"second");
    }
    Ok(())
}

fn newest(node: &Node, folder: &str, extension: &str) -> Result<PathBuf> {
    let files = fs::read_dir(node.data_dir().join(folder))?.flatten().map(|it| it.path());
    files.filter(|it| it.extension().is_some_and(|it| it == extension)).max().context("no file")
}

fn damage_log(node: &Node, change: impl FnOnce(&mut [u8]) -> Option<()>) -> Result<()> {
    let file = newest(node, "raft/raft/log", "seg")?;
    let mut bytes = fs::read(&file)?;
    change(&mut bytes).context("the place is not in the log")?;
    Ok(fs::write(file, bytes)?)
}

fn lose_last_bytes(log: &mut [u8]) -> Option<()> {
    let end = log.iter().rposition(|byte| *byte != 0)?;
    log[end - 9..].fill(0);
    Some(())
}

/// The position of the claim that creates a client's session.
fn claim_of(log: &[u8], name: &str) -> Option<usize> {
    log.windows(name.len()).position(|window| window == name.as_bytes())
}

fn expect_refused_start(node: &mut Node) -> Result<()> {
    node.spawn()?;
    let (code, log) = node.wait_exit(Duration::from_secs(20))?;
    ensure!(code == Some(1) && log.contains("spanmq repair"), "{code:?}: {log}");
    Ok(())
}

fn expect_repair(node: &Node, flags: &[&str], code: i32, words: &str) -> Result<()> {
    let (found, text) = repair(node, flags)?;
    ensure!(found == Some(code) && text.contains(words), "{found:?}: {text}");
    Ok(())
}

fn repair_and_expect_queues(node: &mut Node) -> Result<()> {
    expect_repair(node, &[], 1, "--apply")?;
    expect_refused_start(node)?;
    expect_repair(node, &["--apply"], 0, "raft.damaged-")?;
    expect_repair(node, &[], 0, "raft/raft/log: intact")?;
    expect_queues(node)
}

fn filled() -> Result<Cluster> {
    let cluster = Cluster::start("single", 1)?;
    fill(&cluster.nodes[0])?;
    Ok(cluster)
}

#[test]
fn single_node_that_lost_its_last_write_is_repaired() -> Result<()> {
    let mut cluster = filled()?;
    let node = &mut cluster.nodes[0];
    node.kill();
    damage_log(node, lose_last_bytes)?;
    repair_and_expect_queues(node)?;
    let mut reader = Client::simple(node.mqtt_port(), "reader")?;
    reader.subscribe("value/early-keeper", 1)?;
    ensure!(reader.payload()? == b"kept");
    Ok(())
}

#[test]
fn session_whose_claim_is_in_the_lost_tail_keeps_its_queue() -> Result<()> {
    let mut cluster = filled()?;
    let node = &mut cluster.nodes[0];
    node.kill();
    damage_log(node, |log| claim_of(log, "late-keeper").map(|at| log[at..].fill(0)))?;
    repair_and_expect_queues(node)
}

#[test]
fn entries_after_a_damaged_one_are_kept() -> Result<()> {
    let mut cluster = filled()?;
    let node = &mut cluster.nodes[0];
    node.stop()?;
    damage_log(node, |log| claim_of(log, "early-keeper").map(|at| log[at] ^= 1))?;
    fs::write(node.data_dir().join("raft/raft/vote"), "damaged")?;
    repair_and_expect_queues(node)?;
    node.rest().get("/retainer/message/value%2Flate-keeper")?.expect(200).map(drop)
}

#[test]
fn advice_for_a_lost_snapshot_keeps_the_queues() -> Result<()> {
    let mut cluster = filled()?;
    let node = &mut cluster.nodes[0];
    node.rest().post("/debug/snapshot", &json!({}))?.expect(204)?;
    eventually(Duration::from_secs(20), || newest(node, "raft/snapshots", "snap"))?;
    node.stop()?;
    // This repair drops the entries that the snapshot holds.
    damage_log(node, lose_last_bytes)?;
    expect_repair(node, &["--apply"], 0, "repaired")?;
    node.start()?;
    node.stop()?;
    fs::write(newest(node, "raft/snapshots", "snap")?, "damaged")?;
    expect_refused_start(node)?;
    expect_repair(node, &["--apply"], 1, "move only the folder `raft`")?;
    fs::rename(node.data_dir().join("raft"), node.data_dir().with_file_name("old-raft"))?;
    expect_queues(node)
}

#[test]
fn member_of_a_larger_cluster_is_not_repaired() -> Result<()> {
    let mut cluster = Cluster::start("three", 3)?;
    let node = &mut cluster.nodes[2];
    Client::simple(node.mqtt_port(), "pub")?.publish_retained("value", b"kept", 1)?;
    node.stop()?;
    damage_log(node, lose_last_bytes)?;
    expect_repair(node, &["--apply"], 1, "one of several members")?;
    expect_refused_start(node)
}
