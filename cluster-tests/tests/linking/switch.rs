//! Changing and deleting running links (C-15). See `user_guide` for enabling and disabling.

use std::time::Instant;

use cluster_tests::client::Client;
use cluster_tests::harness::links::{
    SETTLE, Setup, adds_up, change_link, link_becomes, linked, metrics_become, routes_learnt,
};
use serde_json::json;

#[test]
fn changing_link_topics_stops_removed_filters_at_once_and_keeps_the_others() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["keep/#", "old/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("#", 1)?;
    routes_learnt(&a.nodes[0], "b", 2)?;
    let port = a.nodes[0].mqtt_port();
    let mut publisher = Client::simple(port, "pub")?;
    publisher.publish("old/x", b"0", 1)?;
    assert_eq!(subscriber.payload()?, b"0");

    change_link(&b, "a", &json!({"topics": ["keep/#", "new/#"]}))?;
    // The receiving cluster must drop this message, because its topic was just removed from the
    // link, although the sending cluster still has a route for it (W-41).
    publisher.publish("old/x", b"unwanted", 1)?;
    let (mut sent, mut seen) = (0_u16, Vec::new());
    let start = Instant::now();
    while publisher.publish("new/x", b"new", 1)? != 0 {
        publisher.publish("keep/x", &sent.to_be_bytes(), 1)?;
        sent += 1;
        seen.push(subscriber.payload()?);
        assert!(start.elapsed() < SETTLE, "the new filter never arrived");
    }
    // The unchanged filter lost no message, and none arrived for the removed filter.
    assert_eq!(seen, (0..sent).map(|n| n.to_be_bytes().to_vec()).collect::<Vec<_>>());
    assert_eq!(subscriber.payload()?, b"new");
    subscriber.expect_silence()
}

#[test]
fn deleting_a_link_stops_delivery_and_the_sender_keeps_its_messages() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..50u8 {
        publisher.publish("g/x", &[number], 1)?;
    }
    for number in 0..50u8 {
        assert_eq!(subscriber.payload()?, [number]);
    }
    b.nodes[0].rest().delete("/cluster/links/link/a")?.expect(204)?;
    for number in 50..100u8 {
        publisher.publish("g/x", &[number], 1)?;
    }
    link_becomes(&a, "b", |link| link["reason"]["code"] == "unknown_cluster")?;
    metrics_become(&a.nodes[0], "b", |metrics| {
        adds_up(metrics)
            && metrics["buffer"]["messages"] == 50
            && metrics["forwarding"]["failed"] == 0
    })?;
    subscriber.expect_silence()
}

// C-15, R-7: the forwarding counters must stay consistent with each other after the link's number
// of connections (`pool_size`) changes.
#[test]
fn buffered_messages_and_counters_survive_a_change_of_the_link_connection_count()
-> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..20u8 {
        publisher.publish("g/x", &[number], 1)?;
        assert_eq!(subscriber.payload()?, [number]);
    }
    let rest = a.nodes[0].rest();
    rest.post("/cluster/links/link/b/pause", &json!({}))?.expect(200)?;
    link_becomes(&a, "b", |link| link["paused"] == true)?;
    for number in 20..60u8 {
        assert_eq!(publisher.publish("g/x", &[number], 1)?, 0);
    }
    metrics_become(&a.nodes[0], "b", |m| m["forwarding"]["queuing"].as_u64() >= Some(30))?;
    change_link(&a, "b", &json!({"pool_size": 5}))?;
    change_link(&a, "b", &json!({"pool_size": 1}))?;
    rest.post("/cluster/links/link/b/resume", &json!({}))?.expect(200)?;
    for number in 20..60u8 {
        assert_eq!(subscriber.payload()?, [number], "order is kept");
    }
    subscriber.expect_silence()?;
    let metrics = metrics_become(&a.nodes[0], "b", |metrics| {
        adds_up(metrics) && metrics["forwarding"]["queuing"] == 0
    })?;
    assert_eq!(metrics["forwarding"]["success"], 60, "{metrics:#}");
    Ok(())
}
