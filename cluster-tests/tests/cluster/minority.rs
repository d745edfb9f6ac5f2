//! Tests `cluster.minority` on real nodes: how a node without a quorum handles QoS 1.

use std::time::Duration;

use cluster_tests::client::{Client, Connect, Packet, Version, subscribe};
use cluster_tests::harness::{Cluster, NodeOptions, eventually};

const SETTLE: Duration = Duration::from_secs(20);

/// Starts three nodes and kills two. Returns a subscriber and a publisher on the survivor. They
/// connect before the kill, because claiming a session needs a quorum.
fn alone(name: &str, minority: &str) -> anyhow::Result<(Cluster, Client, Client)> {
    let config = Some(format!("cluster.minority = {minority}\n"));
    let mut cluster =
        Cluster::start_with(name, 3, &NodeOptions { config, ..NodeOptions::default() })?;
    let mut subscriber = Client::simple(cluster.nodes[0].mqtt_port(), "s")?;
    subscriber.subscribe("t", 1)?;
    let publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    eventually(SETTLE, || {
        let status = cluster.nodes[0].rest().get("/status")?.expect(200)?;
        anyhow::ensure!(status["quorum"] == false, "{status}");
        Ok(())
    })?;
    Ok((cluster, subscriber, publisher))
}

#[test]
fn a_strict_node_without_a_majority_refuses_qos_1() -> anyhow::Result<()> {
    let (_cluster, _subscriber, mut publisher) = alone("strict", "strict")?;
    // Retry until the publish is refused, because the node's lease may still be valid for a moment.
    eventually(SETTLE, || {
        let code = publisher.publish("t", b"x", 1)?;
        anyhow::ensure!(code == 0x83, "{code:#x}");
        Ok(())
    })
}

#[test]
fn available_mode_without_a_majority_uses_the_last_known_routes() -> anyhow::Result<()> {
    let (_cluster, mut subscriber, mut publisher) = alone("available", "available")?;
    assert_eq!(publisher.publish("t", b"x", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"x");
    Ok(())
}

/// Three clients subscribe to one filter, but only the first causes a Raft proposal for the route.
/// When that fails, the others (on another worker, or with a persistent session) must be refused
/// too.
#[test]
fn losing_the_majority_refuses_all_pending_subscribes_to_a_filter() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("refused", 3, &NodeOptions::without_copies())?;
    let port = cluster.nodes[0].mqtt_port();
    let connects = [Connect::new("a"), Connect::new("b"), Connect::new("c").persistent()];
    let connect = |connect| Client::connect(port, connect).map(|(client, _)| client);
    let mut clients = connects.iter().map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    for client in &mut clients {
        client.send(&subscribe(Version::V5, 1, &[], &[(b"t", 1)]))?;
        std::thread::sleep(Duration::from_millis(50));
    }
    for client in &mut clients {
        match client.receive(SETTLE)? {
            Some(Packet::SubAck { codes, .. }) => assert_eq!(codes, [0x80]),
            other => anyhow::bail!("{other:?}"),
        }
    }
    Ok(())
}

/// Some clients repeat a SUBSCRIBE whose SUBACK is late.
#[test]
fn repeated_subscribe_is_not_granted_when_the_first_is_rolled_back() -> anyhow::Result<()> {
    let (_cluster, mut client, _publisher) = alone("repeated", "available")?;
    client.send(&[1, 2].map(|id| subscribe(Version::V5, id, &[], &[(b"new", 1)])).concat())?;
    for _ in 0..2 {
        match client.receive(SETTLE * 3)? {
            Some(Packet::SubAck { codes, .. }) => assert_eq!(codes, [0x80]),
            other => anyhow::bail!("{other:?}"),
        }
    }
    Ok(())
}
