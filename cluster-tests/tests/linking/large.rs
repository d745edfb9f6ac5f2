//! Links between three-node clusters, and large messages over a link.

use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::harness::FaultProxy;
use cluster_tests::harness::links::{
    Setup, change_link, create_link, link_body, linked, metrics_become, routes_learnt,
};
use serde_json::json;

#[test]
fn message_from_any_of_three_nodes_reaches_the_remote_cluster_once() -> anyhow::Result<()> {
    // Set the link's heartbeats hours apart, so that the route must arrive without a heartbeat
    // triggering a retry.
    let (a, b) = linked(&Setup::short_ttl(Duration::from_secs(36_000)), 3, 3, &["global/#"])?;
    let mut subscriber = Client::simple(b.nodes[2].mqtt_port(), "sub")?;
    subscriber.subscribe("global/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    for (index, node) in a.nodes.iter().enumerate() {
        let mut publisher = Client::simple(node.mqtt_port(), &format!("pub-{index}"))?;
        let payload = format!("from {index}");
        assert_eq!(publisher.publish("global/x", payload.as_bytes(), 1)?, 0);
        assert_eq!(subscriber.payload()?, payload.as_bytes());
    }
    subscriber.expect_silence()?;
    let metrics = metrics_become(&a.nodes[1], "b", |m| m["forwarding"]["success"] == 3)?;
    assert_eq!(metrics["forwarding"]["matched"], 3, "{metrics:#}");
    subscriber.unsubscribe("global/#")?;
    routes_learnt(&a.nodes[2], "b", 0)
}

#[test]
fn a_compressed_message_may_be_as_large_as_max_packet_size() -> anyhow::Result<()> {
    let setup = Setup::default().config("mqtt.max_packet_size = 4MB");
    let (a, b, nowhere) =
        (setup.start("a", 1)?, setup.start("b", 1)?, FaultProxy::without_target()?);
    // Point the link at an unreachable address first: until a link has reached its remote, it
    // buffers messages as compressed Erlang terms, which is the format under test.
    let mut body = link_body("a", &b, &[]);
    let server = std::mem::replace(&mut body["server"], json!(nowhere.address()));
    create_link(&a, &body)?;
    create_link(&b, &link_body("b", &a, &["t"]))?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("t", &vec![7; 3 << 20], 1)?, 0);
    assert_eq!(publisher.publish("t", b"next", 1)?, 0);
    change_link(&a, "b", &json!({ "server": server }))?;
    assert_eq!(subscriber.payload()?.len(), 3 << 20);
    Ok(())
}
