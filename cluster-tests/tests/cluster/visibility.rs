//! A publish after the SUBACK reaches the subscriber, even through a node that applies Raft entries
//! late.

use std::time::Duration;

use cluster_tests::client::{Client, Packet};
use cluster_tests::harness::{Cluster, Node};
use serde_json::json;

/// Longer than a node without a majority waits before it falls back to its last known routes.
const NO_PUBACK_WAIT: Duration = Duration::from_millis(2_500);

fn apply(node: &Node, actions: &str) -> anyhow::Result<()> {
    let actions = json!({ "actions": actions });
    node.rest().put("/debug/fail-points/raft::apply", &actions)?.expect(204).map(drop)
}

/// The publisher's topic already has another subscriber before its node falls behind. The stale
/// routes therefore match, and the node could wrongly acknowledge a message that misses the new
/// subscriber.
#[test]
fn lagging_node_does_not_acknowledge_publishes_with_stale_routes() -> anyhow::Result<()> {
    let cluster = Cluster::start("late", 3)?;
    let leader = cluster.leader()?;
    let (late, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]);
    let mut publisher = Client::simple(late.mqtt_port(), "pub")?;
    let mut earlier = Client::simple(cluster.nodes[leader].mqtt_port(), "earlier")?;
    earlier.subscribe("t/#", 1)?;
    assert_eq!(publisher.publish("t/1", b"before", 1)?, 0);
    let mut subscriber = Client::simple(other.mqtt_port(), "sub")?;
    apply(late, "pause")?;
    subscriber.subscribe("t/2", 1)?;
    let mut id = publisher.send_publish("t/2", b"after", 1, false, &[])?;
    if let Ok(answer) = publisher.receive(NO_PUBACK_WAIT) {
        anyhow::bail!("acknowledged with routes that lack the subscriber: {answer:?}");
    }
    apply(late, "off")?;
    // Publish again if the node refuses the message, which it may after a long stall of the
    // machine. Once the message is accepted, it must arrive.
    loop {
        match publisher.finish_publish(id, 1)? {
            0 => break,
            0x83 => id = publisher.send_publish("t/2", b"after", 1, false, &[])?,
            code => anyhow::bail!("{code:#x}"),
        }
    }
    match subscriber.message()? {
        Packet::Publish { payload, .. } => assert_eq!(payload, b"after"),
        other => anyhow::bail!("{other:?}"),
    }
    Ok(())
}

/// With concurrent subscribers, the removal and re-adding of a route often share one Raft proposal.
#[test]
fn immediate_resubscribe_after_unsubscribe_keeps_the_route() -> anyhow::Result<()> {
    let cluster = Cluster::start("again", 3)?;
    let ports: Vec<u16> = cluster.nodes.iter().map(Node::mqtt_port).collect();
    let resubscribe = |client: usize| {
        let topic = format!("t/{client}");
        let filter = if client < 3 { format!("$share/g/{topic}") } else { topic.clone() };
        let mut subscriber = Client::simple(ports[client % 3], &format!("sub{client}"))?;
        let mut publisher = Client::simple(ports[(client + 1) % 3], &format!("pub{client}"))?;
        for round in 0..20 {
            subscriber.subscribe(&filter, 1)?;
            assert_eq!(publisher.publish(&topic, &[round], 1)?, 0, "{filter}, round {round}");
            assert_eq!(subscriber.payload()?, [round]);
            subscriber.unsubscribe(&filter)?;
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let all: Vec<_> = (0..9).map(|client| scope.spawn(move || resubscribe(client))).collect();
        all.into_iter().try_for_each(|client| client.join().expect("no assertion fails"))
    })
}
