//! What becomes of the clients of a node that is gone, or has another time than the rest.

use std::time::{Duration, Instant};

use anyhow::Context;
use cluster_tests::chaos::clock;
use cluster_tests::client::{Client, Connect, Packet, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually};
use nix::sys::signal::Signal;

const SETTLE: Duration = Duration::from_secs(30);

/// Sessions in the directory, as a node sees it.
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
fn the_will_of_a_client_whose_node_is_gone_is_published_by_another() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("wills", 3)?;
    let mut watcher = Client::simple(cluster.nodes[0].mqtt_port(), "watcher")?;
    watcher.subscribe("wills/#", 1)?;
    let connect = Connect::new("c").persistent().will("wills/c", b"gone", 1, false);
    let (_client, _) = Client::connect(cluster.nodes[2].mqtt_port(), &connect)?;
    cluster.nodes[2].kill();
    // Whoever takes the session over ends the former connection, whose node cannot say so.
    let (_again, present) =
        Client::connect(cluster.nodes[1].mqtt_port(), &Connect::new("c").persistent())?;
    assert!(present);
    expect_will(&mut watcher)
}

#[test]
fn the_clients_of_a_removed_member_are_ended_with_their_wills() -> anyhow::Result<()> {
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

/// Waits until a publish is answered with `code`: 0x10 when no node wants the topic.
fn expect_answer(publisher: &mut Client, topic: &str, code: u8) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let answer = publisher.publish(topic, b"x", 1)?;
        anyhow::ensure!(answer == code, "{topic}: {answer:#x}");
        Ok(())
    })
}

// docs/guarantees.md; P5. Nobody subscribes or leaves after the
// pause, so that nothing but the pause makes the node tell its routes.
#[test]
fn a_node_that_was_out_of_reach_tells_its_routes_again() -> anyhow::Result<()> {
    let config = Some("cluster.lost_after = 2s\n".to_owned());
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
    expect_answer(&mut publisher, "t", 0x10)?;
    expect_sessions(&cluster.nodes[leader], 1)?;
    away.signal(Signal::SIGCONT)?;
    expect_answer(&mut publisher, "t", 0)?;
    expect_sessions(&cluster.nodes[leader], 2)?;
    while subscriber.payload()? != b"x" {}
    // Its connection is known under a new epoch, which ends with it.
    subscriber.disconnect()?;
    expect_sessions(&cluster.nodes[leader], 1)
}

// [MQTT-3.1.2-8]
#[test]
fn a_node_that_died_ends_the_connections_of_its_last_run_when_it_is_back() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("again", 1)?;
    let connect = Connect::new("c").will("wills/c", b"gone", 1, false);
    let (_client, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    let mut watcher = Client::simple(cluster.nodes[0].mqtt_port(), "watcher")?;
    watcher.subscribe("wills/#", 1)?;
    expect_will(&mut watcher)?;
    // A node without others keeps the watcher to itself.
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
    expect_answer(&mut publisher, "clean", 0x10)?;
    assert_eq!(publisher.publish("kept", b"k", 1)?, 0, "held for the session");
    // The session moves: nothing is left that the dead node would need.
    let (mut keeper, present) = Client::connect(cluster.nodes[1].mqtt_port(), &connect)?;
    assert!(present);
    let name = cluster.nodes[2].options.name.clone();
    eventually(SETTLE, || {
        let routes = cluster.nodes[0].rest().get(&format!("/routes?node={name}"))?.expect(200)?;
        anyhow::ensure!(routes["data"].as_array().is_some_and(Vec::is_empty), "{routes}");
        Ok(())
    })?;
    assert_eq!(publisher.publish("kept", b"moved", 1)?, 0);
    assert_eq!(keeper.payload()?, b"moved");
    Ok(())
}

#[expect(clippy::print_stderr, reason = "a test that does nothing must say so")]
fn told(text: &str) {
    eprintln!("{text}");
}

/// The leader ends what is over and publishes what is due, by its clock.
#[test]
fn a_member_whose_clock_is_behind_keeps_its_sessions_and_wills() -> anyhow::Result<()> {
    let Some(library) = clock::library() else {
        anyhow::ensure!(std::env::var_os("SPANMQ_TEST_TOOLS").is_none(), "libfaketime is missing");
        told("left out: libfaketime is not installed");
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
        // Later than the leader would see that its node has forgotten it.
        will.properties.push(Property::Four(0x18, 25));
    }
    let (mut client, _) = Client::connect(port, &connect)?;
    client.subscribe("q", 1)?;
    let start = Instant::now();
    drop(client);
    expect_will(&mut watcher)?;
    let after = start.elapsed();
    assert!(after >= Duration::from_secs(24), "the will came after {after:?}");
    assert_eq!(watcher.publish("q", b"kept", 1)?, 0, "the session of an hour has ended");
    std::thread::sleep(Duration::from_secs(6));
    watcher.expect_silence().context("the will came twice")?;
    let (mut client, present) = Client::connect(port, &Connect::new("c").persistent())?;
    assert!(present);
    assert_eq!(client.payload()?, b"kept");
    Ok(())
}
