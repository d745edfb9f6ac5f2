//! The will of a client's previous connection is published before any message of its next
//! connection, on any node. A client that has reconnected therefore never appears offline.

use anyhow::Context;
use cluster_tests::client::{Client, Connect, Packet, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions};

const STATUS: &str = "status/device";

/// A CONNECT with the retained will "offline".
fn device() -> Connect {
    Connect::new("device").will(STATUS, b"offline", 1, true)
}

fn delayed(mut connect: Connect, seconds: u32) -> Connect {
    let will = connect.will.as_mut().expect("a device has a will");
    will.properties.push(Property::Four(0x18, seconds));
    connect
}

fn connect_online(node: &Node, connect: &Connect) -> anyhow::Result<Client> {
    let (mut client, _) = Client::connect(node.mqtt_port(), connect)?;
    anyhow::ensure!(client.publish_retained(STATUS, b"online", 1)? < 0x80, "refused");
    Ok(client)
}

fn watch(node: &Node) -> anyhow::Result<Client> {
    let mut watcher = Client::simple(node.mqtt_port(), "watcher")?;
    // Clear the retained status that an earlier round left.
    watcher.publish_retained(STATUS, b"", 1)?;
    watcher.subscribe(STATUS, 1)?;
    Ok(watcher)
}

fn expect(watcher: &mut Client, payloads: &[&str]) -> anyhow::Result<()> {
    for payload in payloads {
        let received = watcher.payload()?;
        anyhow::ensure!(received == payload.as_bytes(), "{:?}", String::from_utf8_lossy(&received));
    }
    Ok(())
}

fn expect_retained(nodes: &[Node]) -> anyhow::Result<()> {
    for node in nodes {
        let mut late = Client::simple(node.mqtt_port(), "late")?;
        late.subscribe(STATUS, 1)?;
        match late.message()? {
            Packet::Publish { payload, .. } if payload == b"online" => {}
            other => anyhow::bail!("{}: {other:?}", node.options.name),
        }
    }
    Ok(())
}

/// Reconnects through each node in turn. Every second time, the old connection is still open.
fn check_reconnects(cluster: &Cluster, connect: &Connect) -> anyhow::Result<()> {
    let mut watcher = watch(&cluster.nodes[2])?;
    let mut client = connect_online(&cluster.nodes[0], connect)?;
    expect(&mut watcher, &["online"])?;
    for round in 1..=10 {
        let old = (round % 2 == 0).then_some(client);
        client = connect_online(&cluster.nodes[round % 3], connect)?;
        drop(old);
        expect(&mut watcher, &["offline", "online"])
            .with_context(|| format!("reconnect {round}"))?;
    }
    client.disconnect()?;
    expect_retained(&cluster.nodes)?;
    watcher.expect_silence()
}

fn with_workers() -> NodeOptions {
    NodeOptions { config: Some("node.workers = 3".to_owned()), ..NodeOptions::default() }
}

#[test]
fn reconnect_to_another_node_publishes_the_will_before_new_messages() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("returns", 3, &with_workers())?;
    check_reconnects(&cluster, &device()).context("clean")?;
    check_reconnects(&cluster, &device().persistent()).context("persistent")?;
    check_reconnects(&cluster, &delayed(device(), 600)).context("clean, with a delay")
}

#[test]
fn reconnect_to_the_same_node_publishes_the_will_before_new_messages() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("same", 1, &with_workers())?;
    let mut watcher = watch(&cluster.nodes[0])?;
    for connect in [device(), device().persistent()] {
        let mut client = connect_online(&cluster.nodes[0], &connect)?;
        expect(&mut watcher, &["online"])?;
        for round in 1..=30 {
            let old = (round % 2 == 0).then_some(client);
            client = connect_online(&cluster.nodes[0], &connect)?;
            drop(old);
            expect(&mut watcher, &["offline", "online"])
                .with_context(|| format!("reconnect {round}"))?;
        }
        client.disconnect()?;
    }
    expect_retained(&cluster.nodes)
}

#[test]
fn will_from_a_dead_node_precedes_messages_of_the_new_connection() -> anyhow::Result<()> {
    for connect in [device(), device().persistent()] {
        let mut cluster = Cluster::start("dead", 3)?;
        let leader = cluster.leader()?;
        let (dies, next) = ((leader + 1) % 3, (leader + 2) % 3);
        let mut watcher = watch(&cluster.nodes[leader])?;
        let _client = connect_online(&cluster.nodes[dies], &connect)?;
        expect(&mut watcher, &["online"])?;
        cluster.nodes[dies].kill();
        let again = connect_online(&cluster.nodes[next], &connect)?;
        expect(&mut watcher, &["offline", "online"])?;
        // Disconnect before restarting the dead node: its home moves back to it, which would close
        // this connection and publish its will.
        again.disconnect()?;
        // The restarted node must not publish the old will again.
        cluster.nodes[dies].start()?;
        cluster.wait_for_copies()?;
        expect_retained(&cluster.nodes)?;
        watcher.expect_silence()?;
    }
    Ok(())
}
