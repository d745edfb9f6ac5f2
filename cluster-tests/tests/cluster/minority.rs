//! A node without a quorum: how it handles QoS 1 (`cluster.minority`), and what keeps flowing.

use std::time::Duration;

use cluster_tests::client::{Client, Connect, Packet, Property, Version, subscribe};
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
    lose_quorum(&mut cluster)?;
    Ok((cluster, subscriber, publisher))
}

fn lose_quorum(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    eventually(SETTLE, || {
        let status = cluster.nodes[0].rest().get("/status")?.expect(200)?;
        anyhow::ensure!(status["quorum"] == false, "{status}");
        Ok(())
    })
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

// The ports of killed nodes refuse connections.
#[test]
fn node_whose_peers_are_down_uses_the_last_known_routes_and_says_so() -> anyhow::Result<()> {
    let (cluster, mut subscriber, mut publisher) = alone("auto", "auto")?;
    eventually(SETTLE, || {
        let status = cluster.nodes[0].rest().get("/status")?.expect(200)?;
        anyhow::ensure!(status["isolation"] == "quorum_lost", "{status}");
        Ok(())
    })?;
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

/// Receives a message, and returns its topic and payload. `aliases` is the client's table.
fn next(client: &mut Client, aliases: &mut [String; 2]) -> anyhow::Result<String> {
    let message = client.received()?;
    let mut topic = message.topic.clone();
    match message.property(0x23) {
        Some(Property::Two(_, alias)) if topic.is_empty() => {
            topic.clone_from(&aliases[usize::from(*alias)]);
        }
        Some(Property::Two(_, alias)) => aliases[usize::from(*alias)].clone_from(&topic),
        _ => {}
    }
    Ok(format!("{topic}={}", String::from_utf8_lossy(&message.payload[..1])))
}

// The reader has one topic alias, so each reordered packet that used it would change a topic.
#[test]
fn waiting_messages_hold_up_neither_responses_nor_qos_0() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("waiting", 3)?;
    let port = cluster.nodes[0].mqtt_port();
    let connect = Connect::new("reader").persistent().property(Property::Two(0x22, 1));
    let (mut reader, mut aliases) = (Client::connect(port, &connect)?.0, Default::default());
    reader.subscribe("t/#", 2)?;
    let mut source = Client::simple(port, "source")?;
    lose_quorum(&mut cluster)?;
    // A refusal shows that the lease has ended, so that the next messages are routed in order.
    assert!(source.publish_retained("unread", b"x", 1)? >= 0x80);
    source.send_publish("t/state", b"1", 1, true, &[])?;
    source.send_publish("t/event", &vec![b'2'; 300_000], 2, false, &[])?;
    source.send_publish("t/event", b"3", 1, false, &[])?;
    eventually(SETTLE, || {
        anyhow::ensure!(cluster.nodes[0].metric("spanmq_messages_sent_total")? >= 2.0);
        Ok(())
    })?;
    for (topic, payload) in [("t/state", b"4"), ("t/event", b"5"), ("t/value", b"6")] {
        source.send_publish(topic, payload, 0, topic == "t/state", &[])?;
    }
    assert_eq!(next(&mut reader, &mut aliases)?, "t/event=5");
    assert_eq!(next(&mut reader, &mut aliases)?, "t/value=6");
    assert_eq!(reader.publish("unread", b"x", 1)?, 0x10);
    reader.expect_silence()?;
    cluster.nodes[1].start()?;
    for expected in ["t/state=1", "t/event=2", "t/event=3", "t/state=4"] {
        assert_eq!(next(&mut reader, &mut aliases)?, expected);
    }
    Ok(())
}

#[test]
fn publisher_that_is_no_longer_read_gets_one_answer_to_each_ping() -> anyhow::Result<()> {
    const COUNT: u16 = 300;
    let mut cluster = Cluster::start("window", 3)?;
    let port = cluster.nodes[0].mqtt_port();
    let (mut reader, _) = Client::connect(port, &Connect::new("reader").persistent())?;
    reader.subscribe("t", 1)?;
    reader.disconnect()?;
    let (mut source, _) = Client::connect(port, &Connect::new("source"))?;
    let mut sensor = Client::simple(port, "sensor")?;
    lose_quorum(&mut cluster)?;
    for _ in 0..COUNT {
        source.send_publish("t", &[0; 1_000], 1, false, &[])?;
    }
    source.expect_idle()?;
    source.expect_idle()?;
    // Only about 2,000 of these may wait for Raft at a time, and each of them waits for seconds.
    sensor.send(&[0x31, 5, 0, 1, b's', 0, b'x'].repeat(30_000))?;
    sensor.expect_idle()?;
    cluster.nodes[1].start()?;
    for id in 1..=COUNT {
        assert_eq!(source.read_ack(4)?.id, id);
    }
    source.send_publish("t", b"last", 1, false, &[])?;
    assert_eq!(source.read_ack(4)?.id, COUNT + 1);
    Ok(())
}
