//! Retained, expiring and batched messages over a link, and a link with thousands of topics.

use std::time::{Duration, Instant};

use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::eventually;
use cluster_tests::harness::links::{Setup, change_link, linked, routes_learnt, running};
use serde_json::json;

// W-42: a message from a link only goes to the local subscribers.
#[test]
fn retained_message_from_a_link_that_keeps_none_is_only_delivered() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    change_link(&b, "a", &json!({ "retained": "off" }))?;
    running(&b, "a")?;
    let mut live = Client::simple(b.nodes[0].mqtt_port(), "live")?;
    live.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish_retained("g/lamp", b"ON", 1)?, 0);
    assert_eq!(live.payload()?, b"ON");
    // Check that a later subscriber gets nothing. A retained copy in cluster b would go stale,
    // because updates cross the link only while there is a subscriber.
    let mut late = Client::simple(b.nodes[0].mqtt_port(), "late")?;
    late.subscribe("g/#", 1)?;
    late.expect_silence()?;
    let kept = |cluster: &cluster_tests::harness::Cluster| -> anyhow::Result<usize> {
        let list = cluster.nodes[0].rest().get("/retainer/messages")?.expect(200)?;
        Ok(list["data"].as_array().map_or(0, Vec::len))
    };
    assert_eq!((kept(&a)?, kept(&b)?), (1, 0));
    Ok(())
}

#[test]
fn message_that_expires_in_the_link_buffer_is_not_forwarded() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    a.nodes[0].rest().post("/cluster/links/link/b/pause", &json!({}))?.expect(200)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    let begun = Instant::now();
    for (payload, properties) in
        [(&b"brief"[..], &[Property::Four(0x02, 1)][..]), (&b"lasting"[..], &[])]
    {
        let id = publisher.send_publish("g/t", payload, 1, false, properties)?;
        assert_eq!(publisher.finish_publish(id, 1)?, 0);
    }
    // Sleep until the first message has expired.
    std::thread::sleep(Duration::from_millis(1_100).saturating_sub(begun.elapsed()));
    a.nodes[0].rest().post("/cluster/links/link/b/resume", &json!({}))?.expect(200)?;
    assert_eq!(subscriber.payload()?, b"lasting");
    // Check in the sender's metrics that it dropped the expired message itself, because the remote
    // would have dropped it too.
    let sent = |metrics: &serde_json::Value| {
        metrics["forwarding"]["success"] == 1 && metrics["forwarding"]["dropped_expired"] == 1
    };
    cluster_tests::harness::links::metrics_become(&a.nodes[0], "b", sent)?;
    Ok(())
}

#[test]
fn each_message_in_a_link_batch_gets_its_own_result() -> anyhow::Result<()> {
    let config = "mqtt.max_mqueue_len = 1\n\
                  limits { session_stored_messages = 1, session_overflow = drop_newest }";
    let (a, b) = linked(&Setup::default().config(config), 1, 1, &["g/#"])?;
    // This offline session can queue two messages: one in memory and one on disk.
    let away = Connect::new("away").persistent();
    let (mut client, _) = Client::connect(b.nodes[0].mqtt_port(), &away)?;
    client.subscribe("g/away", 1)?;
    client.disconnect()?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/t", 1)?;
    routes_learnt(&a.nodes[0], "b", 2)?;
    a.nodes[0].rest().post("/cluster/links/link/b/pause", &json!({}))?.expect(200)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for topic in ["g/away", "g/away", "g/away", "g/away", "g/t"] {
        assert_eq!(publisher.publish(topic, b"x", 1)?, 0);
    }
    a.nodes[0].rest().post("/cluster/links/link/b/resume", &json!({}))?.expect(200)?;
    assert_eq!(subscriber.payload()?, b"x");
    eventually(Duration::from_secs(20), || {
        let metrics = a.nodes[0].rest().get("/cluster/links/b/metrics")?.expect(200)?;
        let forwarding = &metrics["metrics"]["forwarding"];
        let results = [
            &forwarding["success"],
            &forwarding["failed"],
            &metrics["metrics"]["buffer"]["messages"],
        ];
        anyhow::ensure!(results == [3, 0, 2], "{metrics}");
        Ok(())
    })
}

#[test]
fn a_link_may_have_ten_thousand_topics() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let topics: Vec<String> = (0..10_000).map(|n| format!("site/{n}/+")).collect();
    change_link(&b, "a", &json!({ "topics": topics }))?;
    running(&b, "a")?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("site/9999/state", 1)?;
    subscriber.subscribe("other/1/state", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("site/9999/state", b"x", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"x");
    Ok(())
}
