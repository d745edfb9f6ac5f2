//! What clients see when a node is stopped with SIGTERM, without a drain.

use anyhow::ensure;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

use crate::growth::{homes, numbers};
use crate::offline_session;

const SERVER_SHUTTING_DOWN: u8 = 0x8B;
const SESSION_EXPIRY: u8 = 0x11;

/// Resumes a session, with a retained will, so that a later subscriber finds it if it is published.
fn resume(node: &Node, name: &str) -> anyhow::Result<Client> {
    let connect = Connect::new(name).persistent().will("will", name.as_bytes(), 1, true);
    let (client, is_present) =
        eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), &connect))?;
    ensure!(is_present, "the session of {name} is gone");
    Ok(client)
}

fn watch_wills(node: &Node) -> anyhow::Result<Client> {
    let mut watcher = Client::simple(node.mqtt_port(), "watcher")?;
    watcher.subscribe("will", 1)?;
    Ok(watcher)
}

/// Restarts the last node, which has a local client, relays one and serves one that is relayed.
fn restart_publishes_no_will(size: usize) -> anyhow::Result<()> {
    let (mut cluster, last) = (Cluster::start("restarts", size)?, size - 1);
    let devices = [("local", last, last), ("relayed-out", 0, last), ("relayed-in", last, 0)];
    let mut clients = Vec::new();
    for (name, home, entry) in devices {
        offline_session(&cluster.nodes[home], name)?;
        clients.push((resume(&cluster.nodes[entry], name)?, entry));
    }
    cluster.nodes[last].stop()?;
    for (mut client, entry) in clients {
        assert_eq!(client.read_until_closed()?, (entry == last).then_some(SERVER_SHUTTING_DOWN));
    }
    cluster.nodes[last].start()?;
    let back = devices.iter().map(|(name, ..)| resume(&cluster.nodes[0], name));
    let _back = back.collect::<anyhow::Result<Vec<_>>>()?;
    watch_wills(&cluster.nodes[0])?.expect_silence()
}

#[test]
fn restart_of_a_single_node_publishes_no_will_of_a_client_that_returns() -> anyhow::Result<()> {
    restart_publishes_no_will(1)
}

#[test]
fn restart_without_copies_publishes_no_will_of_a_client_that_returns() -> anyhow::Result<()> {
    restart_publishes_no_will(2)
}

#[test]
fn restart_with_copies_publishes_no_will_of_a_client_that_returns() -> anyhow::Result<()> {
    restart_publishes_no_will(3)
}

#[test]
fn restart_of_a_node_without_sessions_does_not_count_as_a_failure() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("no-failure", 3)?;
    cluster.nodes[2].stop()?;
    cluster.nodes[2].start()?;
    cluster.wait_for_copies()?;
    assert_eq!(numbers(&homes(&cluster.nodes[0])?["nodes"], "failures"), [0; 3]);
    Ok(())
}

#[test]
fn will_of_a_client_that_stays_away_is_published_after_the_restart() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("stays-away", 1)?;
    let node = &mut cluster.nodes[0];
    // The end of the session shortens the deferral.
    let connect = Connect::new("device").property(Property::Four(SESSION_EXPIRY, 3));
    let _device = Client::connect(node.mqtt_port(), &connect.will("will", b"gone", 1, true))?;
    node.stop()?;
    node.start()?;
    let mut watcher = watch_wills(node)?;
    assert_eq!(eventually(WAIT_TIMEOUT, || watcher.payload())?, b"gone");
    Ok(())
}
