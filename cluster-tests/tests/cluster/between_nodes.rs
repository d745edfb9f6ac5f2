//! Message forwarding between nodes, tested for failures that users of other brokers have reported.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cluster_tests::client::{Client, Connect, Packet, Property, Version, publish};
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually};
use nix::sys::signal::Signal;

const SETTLE: Duration = Duration::from_secs(20);

#[test]
fn each_message_of_a_burst_keeps_its_own_topic_and_properties() -> anyhow::Result<()> {
    let cluster = Cluster::start("burst", 2)?;
    let mut subscriber = Client::simple(cluster.nodes[1].mqtt_port(), "sub")?;
    subscriber.subscribe("b/#", 0)?;
    // Vary the topic and the properties with different periods, so that consecutive messages share
    // some fields and differ in others.
    let message = |number: usize| {
        let properties = match number / 3 % 4 {
            0 => vec![],
            1 => vec![Property::Text(0x03, "text/plain".to_owned())],
            kind => vec![Property::User("kind".to_owned(), kind.to_string())],
        };
        (format!("b/{}", number / 5 % 3), properties, number.to_string().into_bytes())
    };
    let packet = |number| {
        let (topic, properties, payload) = message(number);
        publish(Version::V5, 0x30, topic.as_bytes(), None, &properties, &payload)
    };
    // More messages than a worker handles in one tick, but fewer than a session's queue holds.
    let count = 900;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
    publisher.send(&(0..count).flat_map(packet).collect::<Vec<_>>())?;
    for number in 0..count {
        let Packet::Publish { topic, properties, payload, .. } = subscriber.message()? else {
            bail!("no message {number}");
        };
        assert_eq!((topic, properties, payload), message(number));
    }
    subscriber.expect_silence()
}

#[test]
fn pipelined_publishes_reach_two_nodes_in_order_at_qos_0_and_1() -> anyhow::Result<()> {
    let cluster = Cluster::start("series", 3)?;
    let mut subscribers = Vec::new();
    // The three subscribers on the last node are likely to land on different workers.
    for (number, node) in [1, 2, 2, 2].into_iter().enumerate() {
        let mut subscriber =
            Client::simple(cluster.nodes[node].mqtt_port(), &format!("s{number}"))?;
        subscriber.subscribe("t", 1)?;
        subscribers.push(subscriber);
    }
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
    for qos in [1, 0] {
        let packet = |number: u16| {
            let id = (qos > 0).then_some(number);
            publish(Version::V5, 0x30 | qos << 1, b"t", id, &[], &number.to_be_bytes())
        };
        publisher.send(&(1..=600).flat_map(packet).collect::<Vec<_>>())?;
        for number in 1..=600_u16 {
            if qos > 0 {
                assert_eq!(publisher.finish_publish(number, qos)?, 0);
            }
            for subscriber in &mut subscribers {
                assert_eq!(subscriber.payload()?, number.to_be_bytes());
            }
        }
    }
    subscribers.iter_mut().try_for_each(Client::expect_silence)
}

/// A publisher on the leader, and on another node a persistent session that subscribes to `t`.
struct Pair {
    cluster: Cluster,
    publisher: Client,
    from: usize,
    to: usize,
}

impl Pair {
    /// Starts a cluster of three nodes. Returns the pair and the subscriber's client.
    fn start(name: &str, options: &NodeOptions) -> anyhow::Result<(Self, Client)> {
        let cluster = Cluster::start_with(name, 3, options)?;
        let from = cluster.leader()?;
        let publisher = Client::simple(cluster.nodes[from].mqtt_port(), "pub")?;
        let pair = Self { cluster, publisher, from, to: (from + 1) % 3 };
        let mut subscriber = pair.subscriber()?;
        subscriber.subscribe("t", 0)?;
        Ok((pair, subscriber))
    }

    fn subscriber(&self) -> anyhow::Result<Client> {
        let keeper = Connect::new("keeper").persistent();
        Ok(Client::connect(self.cluster.nodes[self.to].mqtt_port(), &keeper)?.0)
    }

    /// Restarts the subscriber's node, publishes `payload`, and returns the first payload received.
    fn first_after_restart(&mut self, payload: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.cluster.nodes[self.to].start()?;
        let mut subscriber = self.subscriber()?;
        assert_eq!(self.publisher.publish("t", payload, 1)?, 0);
        subscriber.payload()
    }
}

#[test]
fn qos_0_for_a_dead_peer_is_counted_as_dropped_and_not_resent() -> anyhow::Result<()> {
    let (mut pair, mut subscriber) = Pair::start("away", &NodeOptions::without_copies())?;
    pair.publisher.publish("t", b"first", 0)?;
    // Follow with QoS 1, so that the peer's acknowledgement also confirms the QoS 0 message.
    assert_eq!(pair.publisher.publish("t", b"second", 1)?, 0);
    assert_eq!([subscriber.payload()?, subscriber.payload()?], [&b"first"[..], b"second"]);

    pair.cluster.nodes[pair.to].kill();
    for _ in 0..10 {
        pair.publisher.publish("t", b"lost", 0)?;
    }
    let sender = &pair.cluster.nodes[pair.from];
    eventually(SETTLE, || {
        let dropped = sender.metric("spanmq_peer_unreachable_dropped_total")?;
        ensure!(dropped == 10.0, "{dropped} are counted");
        Ok(())
    })?;
    assert_eq!(pair.first_after_restart(b"later")?, b"later");
    Ok(())
}

/// A node can resend unacknowledged QoS 0 messages to a peer for 500 ms, and a peer can restart
/// within that time. To force this case, fail points raise both that time and the peer's
/// acknowledgement delay to one minute.
#[test]
fn qos_0_message_is_not_duplicated_when_the_receiving_node_restarts_quickly() -> anyhow::Result<()>
{
    let mut options = NodeOptions::without_copies();
    let slow = "peers::patience=return(60000);peers::answer-delay=return(60000)";
    options.env.push(("FAILPOINTS".to_owned(), slow.to_owned()));
    let (mut pair, mut subscriber) = Pair::start("quick", &options)?;
    pair.publisher.publish("t", b"once", 0)?;
    assert_eq!(subscriber.payload()?, b"once");
    pair.cluster.nodes[pair.to].kill();
    assert_eq!(pair.first_after_restart(b"behind it")?, b"behind it");
    // Check the metric too, because the client would miss a duplicate sent before it reconnected.
    assert_eq!(pair.cluster.nodes[pair.to].metric("spanmq_messages_from_peers_total")?, 1.0);
    Ok(())
}

#[test]
fn burst_spooled_for_a_paused_peer_survives_a_crash_of_both_nodes() -> anyhow::Result<()> {
    let (mut pair, mut subscriber) = Pair::start("burst-spooled", &NodeOptions::without_copies())?;
    subscriber.subscribe("b/#", 1)?;
    // Opens the connection between the nodes first, so that the burst is sent as one batch.
    assert_eq!(pair.publisher.publish("t", b"first", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"first");
    pair.cluster.nodes[pair.to].signal(Signal::SIGSTOP)?;
    let message = |number: u16| (format!("b/{}", number % 3), number.to_string().into_bytes());
    let packet = |number| {
        let (topic, payload) = message(number);
        publish(Version::V5, 0x32, topic.as_bytes(), Some(number), &[], &payload)
    };
    pair.publisher.send(&(101..=130).flat_map(packet).collect::<Vec<_>>())?;
    for number in 101..=130 {
        assert_eq!(pair.publisher.finish_publish(number, 1)?, 0);
    }
    for node in [pair.to, pair.from] {
        pair.cluster.nodes[node].kill();
    }
    for node in [pair.from, pair.to] {
        pair.cluster.nodes[node].start()?;
    }
    let mut subscriber = pair.subscriber()?;
    for number in 101..=130 {
        let Packet::Publish { topic, payload, .. } = subscriber.message()? else {
            bail!("no message {number}");
        };
        assert_eq!((topic, payload), message(number));
    }
    subscriber.expect_silence()
}

#[test]
fn peer_restarts_restore_forwarding_and_leak_no_sockets() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("restarts", 3, &NodeOptions::without_copies())?;
    let stays = cluster.leader()?;
    let restarts = (stays + 1) % 3;
    let mut first = None;
    for round in 0..5 {
        for (from, to) in [(stays, restarts), (restarts, stays)] {
            let topic = format!("{round}/{to}");
            let mut subscriber =
                Client::simple(cluster.nodes[to].mqtt_port(), &format!("s{topic}"))?;
            subscriber.subscribe(&topic, 1)?;
            let mut publisher =
                Client::simple(cluster.nodes[from].mqtt_port(), &format!("p{topic}"))?;
            assert_eq!(publisher.publish(&topic, b"m", 1)?, 0);
            assert_eq!(subscriber.payload()?, b"m");
        }
        first = first.or(Some(sockets(&cluster.nodes[stays])?));
        cluster.nodes[restarts].kill();
        cluster.nodes[restarts].start()?;
    }
    // A leak would add at least one socket per restart. Allow four more, because connections to the
    // third node open on demand.
    eventually(SETTLE, || {
        let now = sockets(&cluster.nodes[stays])?;
        ensure!(Some(now.saturating_sub(4)) <= first, "{now} sockets, at first {first:?}");
        Ok(())
    })
}

fn sockets(node: &Node) -> anyhow::Result<usize> {
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.pid().context("no process")?))?;
    let targets = open.flatten().filter_map(|entry| std::fs::read_link(entry.path()).ok());
    Ok(targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count())
}
