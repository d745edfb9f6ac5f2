//! What retained messages cost on disk: the size of the Raft files, and the number of syncs.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually};

use crate::damage::{SmallDisk, node_on};

const MB: u64 = 1 << 20;
const SETTLE: Duration = Duration::from_secs(90);
const PICTURE: usize = 500_000;

fn disk_usage(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| disk_usage(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512),
    }
}

fn expect_at_most(node: &Node, bytes: u64) -> Result<()> {
    eventually(SETTLE, || {
        let used = disk_usage(&node.data_dir().join("raft"));
        ensure!(used <= bytes, "the Raft files take {} MB", used / MB);
        Ok(())
    })
}

/// Retains `count` payloads of `size` on `topics` topics in turn, four at a time.
fn retain(node: &Node, count: usize, topics: usize, size: usize) -> Result<()> {
    let mut writer = Client::simple(node.mqtt_port(), "cameras")?;
    for first in (0..count).step_by(4) {
        let send = |number: usize| {
            let topic = format!("camera/{}", number % topics);
            writer.send_publish(&topic, &vec![number as u8; size], 1, true, &[])
        };
        for id in (first..first + 4).map(send).collect::<Result<Vec<_>>>()? {
            let code = writer.finish_publish(id, 1)?;
            ensure!(code < 0x80, "message {first} was refused with {code:#x}");
        }
    }
    Ok(())
}

fn stored(node: &Node, topic: &str) -> Result<Vec<u8>> {
    let mut reader = Client::simple(node.mqtt_port(), "reader")?;
    reader.subscribe(topic, 0)?;
    reader.payload()
}

#[test]
fn raft_files_shrink_after_replacements_and_after_deletions() -> Result<()> {
    let mut cluster = Cluster::start("single", 1)?;
    let node = &mut cluster.nodes[0];
    retain(node, 240, 80, PICTURE)?;
    // The size of the log must not depend on what this run has written.
    node.kill();
    node.start()?;
    expect_at_most(node, 3 * 80 * PICTURE as u64 + 32 * MB)?;
    // The log will still reach back to this snapshot, which must go nevertheless.
    node.rest().post("/debug/snapshot", &serde_json::json!({}))?.expect(204)?;
    retain(node, 76, 76, 0)?;
    expect_at_most(node, 3 * 4 * PICTURE as u64 + 32 * MB)?;
    ensure!(stored(node, "camera/79")? == vec![239; PICTURE]);
    node.kill();
    node.start()?;
    ensure!(stored(node, "camera/79")? == vec![239; PICTURE]);
    Ok(())
}

#[test]
fn every_member_shrinks_and_an_absent_one_catches_up() -> Result<()> {
    // A debug build may need longer than the default heartbeat for an entry of this size.
    let config = Some("raft { heartbeat_interval = 500ms, election_timeout = 3s }".into());
    let mut cluster =
        Cluster::start_with("three", 3, &NodeOptions { config, ..Default::default() })?;
    let leader = cluster.leader()?;
    let away = (leader + 1) % 3;
    cluster.nodes[away].stop()?;
    retain(&cluster.nodes[leader], 96, 4, PICTURE)?;
    expect_at_most(&cluster.nodes[leader], 32 * MB)?;
    cluster.nodes[away].start()?;
    for node in &cluster.nodes {
        expect_at_most(node, 32 * MB)?;
        ensure!(stored(node, "camera/3")? == vec![95; PICTURE]);
    }
    Ok(())
}

#[test]
fn small_disk_takes_replacements_of_several_times_its_size() -> Result<()> {
    let Some(disk) = SmallDisk::new(50)? else { return Ok(()) };
    let mut node = node_on(&disk, "")?;
    node.start()?;
    retain(&node, 300, 10, PICTURE)?;
    ensure!(stored(&node, "camera/9")? == vec![299_usize as u8; PICTURE]);
    Ok(())
}

#[test]
fn small_disk_refuses_more_retained_data_but_takes_deletions() -> Result<()> {
    let Some(disk) = SmallDisk::new(50)? else { return Ok(()) };
    let mut node = node_on(&disk, "")?;
    node.start()?;
    let refused = retain(&node, 100, 100, PICTURE).err().context("50 MB cannot fit")?;
    ensure!(refused.to_string().contains("0x97"), "{refused}");
    retain(&node, 100, 100, 0)?;
    eventually(SETTLE, || retain(&node, 8, 8, PICTURE))?;
    retain(&node, 100, 10, PICTURE)
}

#[test]
fn member_without_room_for_a_snapshot_is_named_and_is_no_spare_voter() -> Result<()> {
    let Some(disk) = SmallDisk::new(64)? else { return Ok(()) };
    let config = Some("raft.snapshot_after = 10".into());
    let cluster = Cluster::start_with("room", 2, &NodeOptions { config, ..Default::default() })?;
    let (first, name) = (&cluster.nodes[0], "n3@127.0.0.1");
    let flags = ["--dev", "--join", &first.addresses().cluster.to_string()].map(String::from);
    let options = NodeOptions { name: name.into(), flags: flags.into(), ..first.options.clone() };
    let mut small = Node::new(&disk.path().join("n3"), options)?;
    let tolerate = |failures: u64| {
        cluster.nodes.iter().try_for_each(|node| {
            let view = node.rest().get("/cluster")?.expect(200)?;
            ensure!(view["failures_tolerated"] == failures, "{view}");
            ensure!(view["quorum"] == true && view["settled"] == (failures > 0), "{view}");
            Ok(())
        })
    };
    small.start()?;
    eventually(SETTLE, || tolerate(1))?;
    small.kill();
    retain(first, 200, 200, 25_000)?;
    disk.leave_free(3 * MB)?;
    let began = Instant::now();
    small.spawn()?;
    eventually(SETTLE, || {
        ensure!(first.rest().nodes_with_alarm("disk_full")? == [name]);
        tolerate(0)
    })?;
    let attempts = small.log().matches("cannot store the leader's snapshot").count() as u64;
    ensure!((1..=began.elapsed().as_secs()).contains(&attempts), "{attempts} attempts");
    disk.free()?;
    small.wait_ready()?;
    eventually(SETTLE, || {
        ensure!(first.rest().nodes_with_alarm("disk_full")?.is_empty());
        tolerate(1)
    })
}

fn applied(node: &Node) -> Result<u64> {
    node.rest().get("/debug/state")?.expect(200)?["applied"].as_u64().context("no index")
}

#[test]
fn retained_qos_0_values_share_an_entry_although_each_has_its_own_connection() -> Result<()> {
    let cluster = Cluster::start("single", 1)?;
    let node = &cluster.nodes[0];
    let (before, began) = (applied(node)?, Instant::now());
    for value in 0..50 {
        let mut sensor = Client::simple(node.mqtt_port(), &format!("sensor-{value}"))?;
        sensor.publish_retained("value", &[value], 0)?;
        sensor.expect_idle()?;
        sensor.disconnect()?;
    }
    // One entry a second, and a few for the node's own start.
    let entries = applied(node)? - before;
    ensure!(entries <= began.elapsed().as_secs() + 6, "{entries} entries");
    // The last ones are stored without anybody asking.
    let before = node.metric("spanmq_retained_bytes")?;
    Client::simple(node.mqtt_port(), "last")?.publish_retained("other", &[0; 100], 0)?;
    eventually(SETTLE, || {
        ensure!(node.metric("spanmq_retained_bytes")? >= before + 100.0);
        Ok(())
    })
}

#[test]
fn deferred_retained_value_is_seen_at_once_and_survives_a_stop() -> Result<()> {
    let mut cluster = Cluster::start("single", 1)?;
    let node = &mut cluster.nodes[0];
    // With this subscriber, later subscriptions change no route.
    let mut watcher = Client::simple(node.mqtt_port(), "watcher")?;
    watcher.subscribe("value", 0)?;
    let mut sensor = Client::simple(node.mqtt_port(), "sensor")?;
    let mut publish = |payload: &[u8], qos| {
        sensor.publish_retained("value", payload, qos)?;
        ensure!(watcher.payload()? == payload);
        Ok(())
    };
    for value in 0..20 {
        publish(&[value], 0)?;
        ensure!(stored(node, "value")? == [value], "an older value came first");
    }
    publish(b"for REST", 0)?;
    let shown = node.rest().get("/retainer/message/value")?.expect(200)?;
    ensure!(shown["payload_bytes"] == 8, "{shown}");
    publish(b"deferred", 0)?;
    publish(b"acknowledged", 1)?;
    ensure!(stored(node, "value")? == b"acknowledged");
    publish(b"last", 0)?;
    node.stop()?;
    node.start()?;
    ensure!(stored(node, "value")? == b"last");
    Ok(())
}
