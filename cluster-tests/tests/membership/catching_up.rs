//! Members that fell far behind, resumed after a pause, or lost part of their Raft log.

use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::harness::{Cluster, NodeOptions, eventually, on_node};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::{SETTLE, agree, debug_state, healthy, leader_and_others, name, refused, wipe, write};

/// PUBACK reason code of a node in strict mode that has no lease, so that its routes may be stale.
const NO_LEASE: u8 = 0x83;

/// Takes a snapshot on both nodes, and purges the log entries that it covers.
fn purge(cluster: &Cluster, indexes: [usize; 2]) -> anyhow::Result<()> {
    for index in indexes {
        cluster.nodes[index].rest().post("/debug/snapshot", &json!({}))?.expect(204)?;
    }
    Ok(())
}

/// Starts a cluster in which one member is dead and can only catch up by snapshot. Returns the
/// cluster, the leader's index, and the indexes of the live follower and the dead member.
fn left_behind(name: &str) -> anyhow::Result<(Cluster, usize, [usize; 2])> {
    let flags = ["--snapshot-after", "20"].map(str::to_owned).to_vec();
    let template = NodeOptions { flags, ..NodeOptions::default() };
    let mut cluster = Cluster::start_with(name, 3, &template)?;
    let (leader, [other, away]) = leader_and_others(&cluster)?;
    cluster.nodes[away].kill();
    let before = debug_state(&cluster.nodes[leader])?["applied"].as_u64().unwrap_or_default();
    write(&cluster.nodes[leader], 100)?;
    purge(&cluster, [leader, other])?;
    eventually(SETTLE, || {
        let purged = debug_state(&cluster.nodes[leader])?["purged"].as_u64().unwrap_or_default();
        anyhow::ensure!(purged > before, "purged up to {purged}, the dead node has {before}");
        Ok(())
    })?;
    Ok((cluster, leader, [other, away]))
}

// Fault N8 (kill -9) and property P9 of docs/dev/chaos.md.
#[test]
fn a_member_that_dies_while_it_installs_a_snapshot_starts_again() -> anyhow::Result<()> {
    let (mut cluster, _, [_, away]) = left_behind("dies-installing")?;
    let node = &mut cluster.nodes[away];
    node.options.env.push(("FAILPOINTS".to_owned(), "raft::install=sleep(60000)".to_owned()));
    node.spawn()?;
    eventually(SETTLE, || {
        anyhow::ensure!(node.log().contains("installing a snapshot"), "no snapshot yet");
        Ok(())
    })?;
    // Give Raft time to issue further storage commands while the installation is blocked.
    std::thread::sleep(Duration::from_secs(1));
    node.kill();
    node.options.env.clear();
    node.start()?;
    agree(&cluster.nodes.iter().collect::<Vec<_>>())
}

// Scenarios R11, R12 and R13 of docs/dev/chaos.md.
#[test]
fn member_with_an_outdated_or_lost_log_catches_up_by_snapshot() -> anyhow::Result<()> {
    let (mut cluster, leader, [other, away]) = left_behind("behind")?;
    cluster.nodes[away].start()?;
    agree(&cluster.nodes.iter().collect::<Vec<_>>())?;

    cluster.nodes[away].kill();
    let log = cluster.nodes[away].data_dir().join("raft/raft/log");
    let mut segments: Vec<_> = std::fs::read_dir(&log)?.flatten().map(|e| e.path()).collect();
    segments.sort();
    let mut bytes = std::fs::read(&segments[0])?;
    bytes[100] ^= 1;
    std::fs::write(&segments[0], bytes)?;
    cluster.nodes[away].spawn()?;
    refused(&mut cluster.nodes[away], "damaged at offset")?;

    // Remove the member and let it join again, while the other nodes take snapshots and purge the
    // log entries that are being sent to it.
    let gone = name(away + 1);
    eventually(SETTLE, || {
        on_node(&cluster.nodes[leader], &["cluster", "remove", &gone, "--yes"], 0)
    })?;
    wipe(&cluster.nodes[away])?;
    let seed = cluster.nodes[leader].addresses().cluster.to_string();
    cluster.nodes[away].options.flags =
        ["--dev", "--snapshot-after", "20", "--join", &seed].map(str::to_owned).to_vec();
    cluster.nodes[away].spawn()?;
    for _ in 0..10 {
        write(&cluster.nodes[other], 5)?;
        purge(&cluster, [leader, other])?;
    }
    cluster.nodes[away].wait_ready()?;
    healthy(&cluster.nodes[away])?;
    agree(&cluster.nodes.iter().collect::<Vec<_>>())
}

// Scenario R9 of docs/dev/chaos.md.
#[test]
fn resumed_old_leader_does_not_answer_from_stale_state() -> anyhow::Result<()> {
    let cluster = Cluster::start("wakes", 3)?;
    let (leader, [other, third]) = leader_and_others(&cluster)?;
    let mut publisher = Client::simple(cluster.nodes[leader].mqtt_port(), "p")?;
    assert_eq!(publisher.publish("t", b"before", 1)?, 0x10, "no subscribers");
    cluster.nodes[leader].signal(Signal::SIGSTOP)?;
    let changed = (|| {
        let mut subscriber = eventually(SETTLE, || {
            let mut subscriber = Client::simple(cluster.nodes[other].mqtt_port(), "s")?;
            subscriber.subscribe("t", 1)?;
            Ok(subscriber)
        })?;
        let link = json!({ "name": "eu", "server": "127.0.0.1:1", "topics": [] });
        cluster.nodes[third].rest().post("/cluster/links", &link)?.expect(201)?;
        // This PUBLISH waits in the socket buffer of the paused node, which knows of no subscriber.
        let id = publisher.send_publish("t", b"after", 1, false, &[])?;
        subscriber.expect_silence()?;
        anyhow::Ok((subscriber, id))
    })();
    cluster.nodes[leader].signal(Signal::SIGCONT)?;
    let (mut subscriber, id) = changed?;
    let shown = cluster.nodes[leader].rest().get("/cluster/links/eu")?;
    assert!(shown.status == 200 || shown.stale, "{}: {}", shown.status, shown.text);
    let mut code = publisher.finish_publish(id, 1)?;
    while code == NO_LEASE {
        code = publisher.publish("t", b"after", 1)?;
    }
    assert_eq!(code, 0, "acknowledged only with the subscriber known");
    assert_eq!(subscriber.payload()?, b"after");
    Ok(())
}
