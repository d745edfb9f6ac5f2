//! Retained payloads that have moved to disk, across replays, snapshots and restarts.

use std::collections::HashMap;

use anyhow::{Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually};
use serde_json::json;

use crate::{SETTLE, agree, debug_state, leader_and_others};

const TOPICS: usize = 1_500;

fn without_cache() -> NodeOptions {
    let env = vec![("SPANMQ_RETAINER__BACKEND__CACHE_SIZE".into(), "0".into())];
    // Frequent snapshots let the leader purge its log.
    let flags = ["--snapshot-after", "20"].map(str::to_owned).to_vec();
    NodeOptions { env, flags, ..NodeOptions::default() }
}

fn value(topic: usize, version: usize) -> Vec<u8> {
    format!("{version} {topic:05} ").repeat(100).into_bytes()
}

fn retain_all(node: &Node, version: usize) -> Result<()> {
    let mut writer = Client::simple(node.mqtt_port(), "writer")?;
    for first in (0..TOPICS).step_by(20) {
        let publish = |topic| {
            writer.send_publish(&format!("state/{topic}"), &value(topic, version), 1, true, &[])
        };
        for id in (first..first + 20).map(publish).collect::<Result<Vec<_>>>()? {
            ensure!(writer.finish_publish(id, 1)? < 0x80);
        }
    }
    Ok(())
}

/// Waits until the disk holds exactly the current retained payloads, and no overwritten ones.
fn wait_for_disk(node: &Node) -> Result<()> {
    eventually(SETTLE, || {
        let (stored, all) =
            (node.metric("spanmq_retained_disk_bytes")?, node.metric("spanmq_retained_bytes")?);
        // Add the size of the topic names, because `spanmq_retained_bytes` counts them as well as
        // the payloads.
        let names: usize = (0..TOPICS).map(|topic| format!("state/{topic}").len()).sum();
        ensure!(stored + names as f64 == all, "{stored} of {all} bytes are on disk");
        Ok(())
    })
}

fn expect_replay(node: &Node, version: usize) -> Result<()> {
    let mut reader = Client::simple(node.mqtt_port(), "reader")?;
    reader.subscribe("state/#", 0)?;
    let mut seen = HashMap::new();
    while seen.len() < TOPICS {
        let message = reader.received()?;
        ensure!(seen.insert(message.topic.clone(), message.payload).is_none(), "{}", message.topic);
    }
    ensure!((0..TOPICS).all(|topic| seen[&format!("state/{topic}")] == value(topic, version)));
    Ok(())
}

#[test]
fn retained_payloads_on_disk_survive_snapshot_transfer_and_restart() -> Result<()> {
    let mut cluster = Cluster::start_with("payloads", 3, &without_cache())?;
    let (leader, [other, away]) = leader_and_others(&cluster)?;
    retain_all(&cluster.nodes[leader], 1)?;
    cluster.nodes[away].kill();
    let before = debug_state(&cluster.nodes[leader])?["applied"].as_u64();
    retain_all(&cluster.nodes[leader], 2)?;
    for index in [leader, other] {
        wait_for_disk(&cluster.nodes[index])?;
        cluster.nodes[index].rest().post("/debug/snapshot", &json!({}))?.expect(204)?;
    }
    eventually(SETTLE, || {
        let purged = debug_state(&cluster.nodes[leader])?["purged"].as_u64();
        ensure!(purged > before, "purged up to {purged:?}, the dead node has {before:?}");
        Ok(())
    })?;
    cluster.nodes[away].start()?;
    cluster.nodes[other].kill();
    // Corrupt the payload database. The node must rebuild it when it starts.
    std::fs::write(cluster.nodes[other].data_dir().join("raft/retained.redb"), "damaged")?;
    cluster.nodes[other].start()?;
    agree(&Vec::from_iter(&cluster.nodes))?;
    ensure!(cluster.nodes[away].log().contains("installing a snapshot"));
    for node in &cluster.nodes {
        wait_for_disk(node)?;
        expect_replay(node, 2)?;
    }
    let shown = cluster.nodes[away].rest().get("/retainer/message/state%2F7")?.expect(200)?;
    ensure!(shown["payload_bytes"] == value(7, 2).len(), "{shown}");
    Ok(())
}

#[test]
fn stored_value_on_disk_precedes_a_live_message_during_a_replay() -> Result<()> {
    let cluster = Cluster::start_with("precedes", 1, &without_cache())?;
    let node = &cluster.nodes[0];
    retain_all(node, 1)?;
    wait_for_disk(node)?;
    let mut reader = Client::simple(node.mqtt_port(), "reader")?;
    reader.subscribe("state/#", 1)?;
    // Publish live messages during the replay, which is stalled because the reader has acknowledged
    // nothing yet.
    let mut writer = Client::simple(node.mqtt_port(), "writer")?;
    for topic in (0..TOPICS).step_by(10) {
        writer.publish(&format!("state/{topic}"), b"live", 1)?;
    }
    let mut seen = HashMap::<String, Vec<bool>>::new();
    for _ in 0..TOPICS + TOPICS / 10 {
        let message = reader.received()?;
        if message.qos > 0 {
            reader.ack(4, message.id)?;
        }
        seen.entry(message.topic).or_default().push(message.payload == b"live");
    }
    ensure!(seen.len() == TOPICS);
    ensure!(
        seen.values().all(|is_live| matches!(is_live[..], [false] | [false, true])),
        "{seen:?}"
    );
    Ok(())
}
