//! The state that clients can make a node store is bounded, and a flood of unauthenticated
//! connections leaks no memory (L4, L8). No secret appears in logs or API responses (A9).

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::Context;
use cluster_tests::client::{Client, Connect, Packet, Property, Will};
use cluster_tests::harness::{Cluster, Node, NodeOptions, RestResponse, eventually};
use serde_json::json;

const QUOTA_EXCEEDED: u8 = 0x97;

fn node_with(name: &str, config: &str) -> anyhow::Result<Cluster> {
    let options = NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() };
    Cluster::start_with(name, 1, &options)
}

/// Resident memory of a node, in KiB.
fn rss_kib(node: &Node) -> anyhow::Result<i64> {
    let pid = node.pid().context("the node runs")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).context("VmRSS")?;
    line.split_whitespace().nth(1).context("VmRSS has a value")?.parse().context("a number")
}

// L4: 5,000 connections never send CONNECT, against a limit of 2,000 pending connections.
#[test]
fn flood_of_silent_connections_blocks_no_client_and_leaks_no_memory() -> anyhow::Result<()> {
    let cluster = node_with("flood", "limits.pending_connections = 2000")?;
    let node = &cluster.nodes[0];
    let mut inside = Client::simple(node.mqtt_port(), "inside")?;
    inside.subscribe("calm", 1)?;
    let before = rss_kib(node)?;
    let mut flood = Vec::new();
    for number in 0..5_000u32 {
        flood.push(TcpStream::connect(("127.0.0.1", node.mqtt_port()))?);
        if number % 250 == 0 {
            inside.publish("calm", &number.to_be_bytes(), 1)?;
            assert_eq!(inside.payload()?, number.to_be_bytes());
        }
    }
    assert!(node.metric("spanmq_connections_refused_total{reason=\"pending\"}")? > 0.0);
    drop(flood);
    eventually(Duration::from_secs(20), || {
        let pending = node.metric("spanmq_connections_pending")?;
        anyhow::ensure!(pending == 0.0, "{pending} still wait for their CONNECT");
        let grown = rss_kib(node)? - before;
        anyhow::ensure!(grown < 16 * 1024, "{grown} KiB more than before the flood");
        Ok(())
    })
}

// L8: a retained message above the count or size limit is refused with "quota exceeded".
#[test]
fn retained_store_limits_message_count_and_payload_size() -> anyhow::Result<()> {
    let cluster = node_with(
        "retained-caps",
        "retainer { max_payload_size = 1KB, backend.max_retained_messages = 10 }",
    )?;
    let node = &cluster.nodes[0];
    let mut client = Client::simple(node.mqtt_port(), "keeper")?;
    for number in 0..10 {
        let code = client.publish_retained(&format!("r/{number}"), b"x", 1)?;
        assert!(matches!(code, 0 | 0x10), "{number}: {code:#x}");
    }
    assert_eq!(client.publish_retained("r/10", b"x", 1)?, QUOTA_EXCEEDED);
    assert!(matches!(client.publish_retained("r/3", b"replaced", 1)?, 0 | 0x10));
    assert!(matches!(client.publish_retained("r/4", b"", 1)?, 0 | 0x10), "a deletion");
    assert!(matches!(client.publish_retained("r/10", b"x", 1)?, 0 | 0x10), "a slot is free");
    let large = vec![b'x'; 2_048];
    assert_eq!(client.publish_retained("r/3", &large, 1)?, QUOTA_EXCEEDED);
    client.subscribe("r/3", 1)?;
    assert_eq!(client.payload()?, b"replaced", "the refused one is not kept");
    assert!(node.metric("spanmq_retained_refused_total")? >= 2.0);
    Ok(())
}

// An MQTT 3.1.1 client must still get a PUBACK, or it would reconnect and resend forever.
#[test]
fn a_message_too_large_for_the_raft_log_is_delivered_but_not_retained() -> anyhow::Result<()> {
    let config = "retainer.max_payload_size = 0, mqtt.max_packet_size = 16MB\n\
                  limits { session_memory_bytes = 64MB, output_buffer_bytes = 64MB }";
    let cluster = node_with("retained-huge", config)?;
    let node = &cluster.nodes[0];
    let mut subscriber = Client::simple(node.mqtt_port(), "sub")?;
    subscriber.subscribe("image", 1)?;
    let image = vec![b'x'; 9 << 20];
    for (connect, code) in [(Connect::new("v3").v311(), 0), (Connect::new("v5"), QUOTA_EXCEEDED)] {
        let (mut client, _) = Client::connect(node.mqtt_port(), &connect)?;
        assert_eq!(client.publish_retained("image", &image, 1)?, code);
        assert_eq!(subscriber.payload()?.len(), image.len());
    }
    assert!(node.metric("spanmq_retained_refused_total")? >= 2.0);
    subscriber.subscribe("image", 1)?;
    subscriber.expect_silence()
}

#[test]
fn will_too_large_for_the_raft_log_is_refused_with_quota_exceeded() -> anyhow::Result<()> {
    let cluster = node_with("will-huge", "mqtt.max_packet_size = 16MB")?;
    let properties = vec![Property::User("k".into(), "x".repeat(65_000)); 140];
    let will = Some(Will { topic: "gone".into(), properties, ..Will::default() });
    let connect = Connect { will, ..Connect::new("c") };
    let (_, answer) = Client::try_connect(cluster.nodes[0].mqtt_port(), &connect)?;
    assert!(matches!(answer, Packet::ConnAck { code: QUOTA_EXCEEDED, .. }), "{answer:?}");
    Ok(())
}

#[test]
fn backup_import_too_large_for_the_raft_log_is_refused_with_413() -> anyhow::Result<()> {
    let config = "dashboard { max_body_size = 16MB, default_password = \"a long password\" }";
    let cluster = node_with("restore-huge", config)?;
    let node = &cluster.nodes[0];
    let mut client = Client::simple(node.mqtt_port(), "keeper")?;
    client.publish_retained("image", &vec![b'x'; 1_000_000], 1)?;
    let admin = node.rest().login("admin", "a long password")?;
    let backup = admin.post("/backup/retained", &json!({}))?.expect(200)?;
    // A restore skips the values that the cluster has.
    admin.delete("/mqtt/retainer/message/image")?.expect(204)?;
    let restore = |count| {
        let retained = vec![&backup["retained"][0]; count];
        admin.post("/backup/import", &json!({ "version": 1, "retained": retained }))
    };
    restore(9)?.expect_text(413, "smaller requests")?;
    restore(1)?.expect(204).map(drop)
}

// L8: the session holds 10 messages in memory and 20 on disk; the oldest are evicted.
#[test]
fn offline_client_queue_is_bounded_and_evictions_are_counted() -> anyhow::Result<()> {
    let cluster = node_with(
        "queue-caps",
        "mqtt.max_mqueue_len = 10\nlimits { session_stored_messages = 20 }",
    )?;
    let node = &cluster.nodes[0];
    let keeper = Connect::new("keeper").persistent();
    let (mut client, _) = Client::connect(node.mqtt_port(), &keeper)?;
    client.subscribe("q", 1)?;
    // Wait until the client is offline: messages in flight to it could not be evicted.
    client.send_packet(0xe0, &[])?;
    client.expect_close(Duration::from_secs(20))?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    for number in 0..200_u8 {
        assert_eq!(publisher.publish("q", &[number], 1)?, 0);
    }
    let (mut client, present) = Client::connect(node.mqtt_port(), &keeper)?;
    assert!(present);
    for number in 170..200_u8 {
        assert_eq!(client.payload()?, [number], "the newest, in order");
    }
    client.expect_silence()?;
    let counted = node.metric("spanmq_messages_dropped_total{reason=\"evicted\"}")?;
    assert!((counted - 170.0).abs() < 0.5, "{counted}");
    Ok(())
}

// L8: an oversized will is refused, and a long session expiry is shortened in CONNACK.
#[test]
fn will_size_and_session_expiry_are_capped() -> anyhow::Result<()> {
    let cluster = node_with("caps", "limits { will_bytes = 1KB, session_expiry = 60s }")?;
    let node = &cluster.nodes[0];
    let large = Connect::new("large").will("w", &[b'x'; 2_048], 1, false);
    match Client::try_connect(node.mqtt_port(), &large) {
        Ok((_, Packet::ConnAck { code, .. })) => assert_eq!(code, QUOTA_EXCEEDED),
        other => anyhow::bail!("{:?}", other.map(|(_, packet)| packet)),
    }
    let long = Connect::new("long").persistent();
    match Client::try_connect(node.mqtt_port(), &long)? {
        (_, Packet::ConnAck { code: 0, properties, .. }) => {
            assert!(properties.contains(&Property::Four(0x11, 60)), "{properties:?}");
        }
        (_, other) => anyhow::bail!("{other:?}"),
    }
    Ok(())
}

/// Secrets that the test gives to the node. None may appear in logs or responses.
const PLANTED: [&str; 4] = [
    "planted-admin-password",
    "planted-link-password",
    "planted-mqtt-password",
    "planted-wrong-password",
];

// A9: secrets must stay out of the log even at trace level.
#[test]
fn secrets_never_appear_in_logs_responses_or_errors() -> anyhow::Result<()> {
    let cluster = node_with(
        "secrets",
        "log.console.level = trace\ndashboard.default_password = \"planted-admin-password\"",
    )?;
    let node = &cluster.nodes[0];
    let rest = node.rest();
    let mut answers = String::new();
    let mut keep = |answer: RestResponse| answers.push_str(&answer.text);
    let token = rest.post("/login", &json!({"username": "admin", "password": PLANTED[0]}))?;
    let token = token.expect(200)?["token"].as_str().context("a token")?.to_owned();
    let link = json!({
        "name": "away", "server": "127.0.0.1:1", "topics": ["a/#"],
        "username": "link", "password": PLANTED[1],
    });
    keep(rest.post("/cluster/links", &link)?);
    // Send an invalid request with a password, because error messages may quote the input.
    keep(rest.post(
        "/cluster/links",
        &json!({"name": "bad/name", "server": 7, "topics": 1,
        "password": PLANTED[1]}),
    )?);
    keep(rest.put(
        "/cluster/links/away",
        &json!({"server": "127.0.0.1:1", "topics": ["b/#"],
        "password": "******"}),
    )?);
    keep(rest.post("/login", &json!({"username": "admin", "password": PLANTED[3]}))?);
    let login = Connect::new("device").login("device", PLANTED[2]);
    let (mut client, _) = Client::connect(node.mqtt_port(), &login)?;
    client.publish("a/b", b"crosses nowhere", 1)?;
    for path in ["/cluster/links", "/cluster/links/away", "/clients", "/audit"] {
        keep(rest.get(path)?);
    }
    assert!(answers.contains("******"), "a stored secret is shown masked: {answers}");
    let seen = answers + &node.log();
    for secret in PLANTED.into_iter().chain([&*token]) {
        let at = seen.find(secret).map(|at| &seen[at.saturating_sub(200)..at]);
        assert!(at.is_none(), "{secret} appears after: {at:?}");
    }
    Ok(())
}
