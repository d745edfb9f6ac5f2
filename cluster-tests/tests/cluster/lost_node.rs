//! Sessions, routes and wills of a node that is dead, unreachable, or has a skewed clock.

use std::time::{Duration, Instant};

use anyhow::Context;
use cluster_tests::chaos::clock;
use cluster_tests::client::{Client, Connect, Packet, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually};
use nix::sys::signal::Signal;

const SETTLE: Duration = Duration::from_secs(30);

/// Number of sessions in the replicated session directory, as seen by `node`.
fn sessions(node: &Node) -> anyhow::Result<u64> {
    let stats = node.rest().get("/stats")?.expect(200)?;
    stats[0]["cluster_sessions"].as_u64().with_context(|| stats.to_string())
}

fn expect_sessions(node: &Node, count: u64) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let left = sessions(node)?;
        anyhow::ensure!(left == count, "{left} sessions");
        Ok(())
    })
}

fn expect_will(watcher: &mut Client) -> anyhow::Result<()> {
    let packet =
        eventually(SETTLE, || watcher.receive(Duration::from_secs(5))?.context("no will yet"))?;
    match packet {
        Packet::Publish { payload, .. } if payload == b"gone" => Ok(()),
        other => anyhow::bail!("{other:?}"),
    }
}

#[test]
fn will_of_a_client_on_a_dead_node_is_published_by_a_peer() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("wills", 3)?;
    let mut watcher = Client::simple(cluster.nodes[0].mqtt_port(), "watcher")?;
    watcher.subscribe("wills/#", 1)?;
    let connect = Connect::new("c").persistent().will("wills/c", b"gone", 1, false);
    let (_client, _) = Client::connect(cluster.nodes[2].mqtt_port(), &connect)?;
    cluster.nodes[2].kill();
    // Reconnect on another node to trigger the will, as the dead node cannot report the disconnect.
    let (_again, present) =
        Client::connect(cluster.nodes[1].mqtt_port(), &Connect::new("c").persistent())?;
    assert!(present);
    expect_will(&mut watcher)
}

#[test]
fn removing_a_member_ends_its_sessions_and_publishes_their_wills() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("removed", 3)?;
    let mut watcher = Client::simple(cluster.nodes[0].mqtt_port(), "watcher")?;
    watcher.subscribe("wills/#", 1)?;
    let connect = Connect::new("c").will("wills/c", b"gone", 1, false);
    let (_client, _) = Client::connect(cluster.nodes[2].mqtt_port(), &connect)?;
    cluster.nodes[2].kill();
    let rest = cluster.nodes[0].rest();
    assert_eq!(sessions(&cluster.nodes[0])?, 2);
    eventually(SETTLE, || {
        let answer = rest.delete("/cluster/n3@127.0.0.1/force_leave")?;
        anyhow::ensure!(answer.status == 204, "{}: {}", answer.status, answer.text);
        Ok(())
    })?;
    expect_will(&mut watcher)?;
    expect_sessions(&cluster.nodes[0], 1)
}

/// Retries a publish until its PUBACK has reason `code` (0x10 means no matching subscribers).
fn wait_for_puback_code(publisher: &mut Client, topic: &str, code: u8) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let answer = publisher.publish(topic, b"x", 1)?;
        anyhow::ensure!(answer == code, "{topic}: {answer:#x}");
        Ok(())
    })
}

// P5 in docs/guarantees.md. No client subscribes or disconnects after the pause, so only the pause
// can make the node announce its routes again.
#[test]
fn node_announces_its_routes_again_after_being_unreachable() -> anyhow::Result<()> {
    // The node must keep its client, even if a slow machine delays its next lease.
    let config = Some("cluster { lost_after = 2s, disconnect_when_isolated = false }".to_owned());
    let options = NodeOptions { config, ..NodeOptions::default() };
    let cluster = Cluster::start_with("away", 3, &options)?;
    let leader = cluster.leader()?;
    let away = &cluster.nodes[(leader + 1) % 3];
    let mut subscriber = Client::simple(away.mqtt_port(), "s")?;
    subscriber.subscribe("t", 1)?;
    let mut publisher = Client::simple(cluster.nodes[leader].mqtt_port(), "p")?;
    assert_eq!(publisher.publish("t", b"before", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"before");
    away.signal(Signal::SIGSTOP)?;
    wait_for_puback_code(&mut publisher, "t", 0x10)?;
    expect_sessions(&cluster.nodes[leader], 1)?;
    away.signal(Signal::SIGCONT)?;
    wait_for_puback_code(&mut publisher, "t", 0)?;
    expect_sessions(&cluster.nodes[leader], 2)?;
    while subscriber.payload()? != b"x" {}
    // The unpaused node has registered the subscriber's session in the directory again. Check that
    // a disconnect still removes that entry.
    subscriber.disconnect()?;
    expect_sessions(&cluster.nodes[leader], 1)
}

// [MQTT-3.1.2-8]
#[test]
fn restart_after_a_crash_ends_old_connections_and_publishes_their_wills() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("again", 1)?;
    let connect = Connect::new("c").will("wills/c", b"gone", 1, false);
    let (_client, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    let mut watcher = Client::simple(cluster.nodes[0].mqtt_port(), "watcher")?;
    watcher.subscribe("wills/#", 1)?;
    expect_will(&mut watcher)?;
    // Expect an empty directory: a single-node cluster does not register clean sessions there.
    expect_sessions(&cluster.nodes[0], 0)
}

#[test]
fn a_dead_node_keeps_the_routes_of_its_persistent_sessions_only() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("dead", 3, &NodeOptions::without_copies())?;
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(cluster.nodes[2].mqtt_port(), &connect)?;
    keeper.subscribe("kept", 1)?;
    let mut clean = Client::simple(cluster.nodes[2].mqtt_port(), "clean")?;
    clean.subscribe("clean", 1)?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    cluster.nodes[2].kill();
    wait_for_puback_code(&mut publisher, "clean", 0x10)?;
    assert_eq!(publisher.publish("kept", b"k", 1)?, 0, "held for the session");
    // Once the session has moved to another node, the dead node must have no routes left.
    let (mut keeper, present) = Client::connect(cluster.nodes[1].mqtt_port(), &connect)?;
    assert!(present);
    let name = cluster.nodes[2].options.name.clone();
    eventually(SETTLE, || {
        let routes = cluster.nodes[0].rest().get(&format!("/routes?node={name}"))?.expect(200)?;
        anyhow::ensure!(routes["data"].as_array().is_some_and(Vec::is_empty), "{routes}");
        Ok(())
    })?;
    assert_eq!(publisher.publish("kept", b"moved", 1)?, 0);
    assert_eq!([keeper.payload()?, keeper.payload()?], [&b"k"[..], b"moved"]);
    Ok(())
}

#[expect(clippy::print_stderr, reason = "a test that does nothing must say so")]
fn report(text: &str) {
    eprintln!("{text}");
}

/// The leader expires sessions and publishes due wills by its own clock, which here is two hours
/// ahead of the clock of the client's node.
#[test]
fn node_clock_that_is_behind_does_not_expire_sessions_or_fire_wills_early() -> anyhow::Result<()> {
    let Some(library) = clock::library() else {
        anyhow::ensure!(std::env::var_os("SPANMQ_TEST_TOOLS").is_none(), "libfaketime is missing");
        report("skipped: libfaketime is not installed");
        return Ok(());
    };
    let mut cluster = Cluster::start("behind", 1)?;
    let behind =
        [("LD_PRELOAD", library), ("FAKETIME", "-2h"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    let env = behind.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    cluster.add(&NodeOptions { env, ..NodeOptions::default() })?;
    let mut watcher = Client::simple(cluster.nodes[0].mqtt_port(), "watcher")?;
    watcher.subscribe("wills/#", 1)?;
    let port = cluster.nodes[1].mqtt_port();
    let mut connect = Connect::new("c").persistent().will("wills/c", b"gone", 1, false);
    if let Some(will) = &mut connect.will {
        // Use a will delay of 25 s. That is longer than the leader waits before it publishes a
        // seemingly overdue will in place of the client's node.
        will.properties.push(Property::Four(0x18, 25));
    }
    let (mut client, _) = Client::connect(port, &connect)?;
    client.subscribe("q", 1)?;
    let start = Instant::now();
    drop(client);
    expect_will(&mut watcher)?;
    let after = start.elapsed();
    assert!(after >= Duration::from_secs(24), "the will came after {after:?}");
    assert_eq!(watcher.publish("q", b"kept", 1)?, 0, "the one-hour session expired early");
    std::thread::sleep(Duration::from_secs(6));
    watcher.expect_silence().context("the will came twice")?;
    let (mut client, present) = Client::connect(port, &Connect::new("c").persistent())?;
    assert!(present);
    assert_eq!(client.payload()?, b"kept");
    Ok(())
}
