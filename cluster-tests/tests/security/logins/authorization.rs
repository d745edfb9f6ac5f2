//! Authorization through an external HTTP service.

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::{Arc, Barrier, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Packet, Property};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually, within};
use serde_json::json;

use super::server::{Server, respond};
use super::{connack, connect, refused, reload, start, user};

/// Starts a cluster whose authorization sources are a rule file, an HTTP service, and a second file
/// that ends with `{allow, all}`. Also returns a client subscribed to `#`. The service never answers
/// for the topic `hang`.
fn setup(size: usize) -> Result<(Server, Cluster, Client)> {
    let server = Server::start(|body, out| {
        // Delay the response, so that the client can send more packets or disconnect meanwhile.
        std::thread::sleep(Duration::from_millis(20));
        if body["topic"] == "hang" {
            loop {
                std::thread::park();
            }
        }
        let first = body["topic"].as_str().and_then(|topic| topic.split('/').next());
        respond(
            out,
            200,
            json!({ "result": first.filter(|word| ["deny", "ignore"].contains(word)).unwrap_or("allow") }),
        )
    })?;
    let first = server.file("first.conf", "{allow, {username, \"watch\"}, all, [\"#\"]}.")?;
    let last =
        server.file("last.conf", "{deny, all, all, [\"ok/#\", \"ignore/no\"]}. {allow, all}.")?;
    let Server { url, settings, .. } = &server;
    let config = format!(
        r#"authorization.cache {{ ttl = 1h, max_size = 2, excludes = ["ok/fresh"] }}
        authorization.sources = [{{ path = {first} }}, {{
          type = http, url = "{url}/${{username}}/${{action}}/${{qos}}/${{retain}}", {settings}
          body.topic = "${{topic}}"
        }}, {{ path = {last} }}]"#
    );
    let cluster = start(size, &config)?;
    let mut watch = connect(&cluster.nodes[0], &user("watch", ""))?;
    watch.subscribe("#", 1)?;
    Ok((server, cluster, watch))
}

#[test]
fn http_authorizer_applies_in_source_order_also_to_a_relayed_client() -> Result<()> {
    let (server, cluster, mut watch) = setup(2)?;
    let login = user("ann", "").persistent();
    connect(&cluster.nodes[0], &login)?.disconnect()?;
    let mut ann = connect(&cluster.nodes[1], &login.will("ok/will", b"gone", 0, false))?;
    let filters = ["ok/in", "deny/x", "ignore/yes", "ignore/no", "$share/g/deny/y", "$LINK/#"];
    assert_eq!(
        ann.subscribe_with(&filters.map(|filter| (filter, 1)), &[])?,
        [1, 0x87, 1, 0x87, 0x87, 0x87]
    );
    for topic in ["ok/a", "ok/a", "ok/fresh", "ok/fresh"] {
        assert_eq!(ann.publish(topic, b"", 1)?, 0);
        assert_eq!(watch.received()?.topic, topic);
    }
    assert_eq!(
        ["ok/a", "ok/fresh", "/ann/publish/1/false", "watch"].map(|part| server.count(part)),
        [1, 2, 3, 0]
    );
    for topic in ["deny/alias", ""] {
        let id = ann.send_publish(topic, b"", 1, false, &[Property::Two(0x23, 1)])?;
        assert_eq!(ann.finish_publish(id, 1)?, 0x87);
    }
    // A subscription allowed over HTTP survives a reload, although a later ACL file denies it.
    reload(&cluster.nodes[0])?;
    watch.publish("ok/in", b"still", 1)?;
    assert_eq!([ann.payload()?, watch.payload()?], [b"still"; 2]);
    drop(ann);
    assert_eq!(watch.payload()?, b"gone");
    refused(&cluster.nodes[0], &user("bob", "").will("deny/will", b"", 0, false), 0x87, "denied it")
}

#[test]
fn denial_after_a_service_narrows_only_what_the_rules_alone_would_allow() -> Result<()> {
    let (_server, cluster, mut watch) = setup(1)?;
    let mut ann = connect(&cluster.nodes[0], &user("ann", ""))?;
    ann.subscribe_with(&[("ignore/#", 1), ("ok/#", 1)], &[])?;
    for topic in ["ignore/no", "ignore/yes", "ok/in"] {
        watch.publish(topic, topic.as_bytes(), 1)?;
    }
    assert_eq!(ann.payloads_until_silence()?, [&b"ignore/yes"[..], b"ok/in"]);
    Ok(())
}

#[test]
fn right_that_the_service_has_withdrawn_ends_when_the_session_is_resumed() -> Result<()> {
    let verdict = Arc::new(Mutex::new("allow"));
    let told = verdict.clone();
    let server =
        Server::start(move |_, out| respond(out, 200, json!({ "result": *told.lock().unwrap() })))?;
    let Server { url, settings, .. } = &server;
    let source =
        format!(r#"authorization.sources = [{{ type = http, url = "{url}", {settings} }}]"#);
    let cluster = start(1, &source)?;
    let (node, login) = (&cluster.nodes[0], user("ann", "").persistent());
    connect(node, &login)?.subscribe("plant/#", 1)?;
    for (result, is_suspended) in [("deny", true), ("allow", false)] {
        *verdict.lock().unwrap() = result;
        let _client = connect(node, &login)?;
        eventually(WAIT_TIMEOUT, || {
            let all = node.rest().get("/clients/ann/subscriptions")?.expect(200)?;
            ensure!((all[0]["suspended"] == true) == is_suspended, "{all}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn ping_is_answered_while_a_publish_awaits_http_authorization() -> Result<()> {
    let gate = Arc::new(Barrier::new(2));
    let waiting = gate.clone();
    let server = Server::start(move |_, out| {
        waiting.wait();
        respond(out, 200, json!({ "result": "allow" }))
    })?;
    let Server { url, settings, .. } = &server;
    let cluster = start(
        1,
        &format!(
            r#"authorization.sources = [{{ type = http, url = "{url}/${{topic}}", {settings} }}]"#
        ),
    )?;
    let mut ann = connect(&cluster.nodes[0], &user("ann", ""))?;
    let id = ann.send_publish("t", b"", 1, false, &[])?;
    for _ in 0..2 {
        ann.send(&[0xc0, 0])?;
        assert_eq!(ann.receive(WAIT_TIMEOUT)?, Some(Packet::PingResp));
    }
    gate.wait();
    assert!(ann.finish_publish(id, 1)? < 0x80);
    assert!(ann.receive(Duration::from_millis(300)).is_err(), "no ping is answered twice");
    Ok(())
}

#[test]
fn deliveries_continue_while_a_publish_awaits_http_authorization() -> Result<()> {
    let gate = Arc::new(Barrier::new(2));
    let waiting = gate.clone();
    let server = Server::start(move |body, out| {
        if body["topic"] == "up/slow" {
            waiting.wait();
        }
        respond(out, 200, json!({ "result": "allow" }))
    })?;
    let Server { url, settings, .. } = &server;
    let source = format!(r#"type = http, url = "{url}", body.topic = "${{topic}}", {settings}"#);
    let cluster = start(2, &format!("authorization.sources = [{{ {source} }}]"))?;
    let mut backend = connect(&cluster.nodes[0], &user("backend", ""))?;
    backend.subscribe("up/#", 0)?;
    // With a Receive Maximum of 1, each message needs the acknowledgement of the one before it.
    let login = user("ann", "").persistent().property(Property::Two(0x21, 1));
    // The second connection is relayed.
    for node in &cluster.nodes {
        let mut ann = connect(node, &login)?;
        ann.subscribe("down", 2)?;
        let id = ann.send_publish("up/slow", b"first", 1, false, &[])?;
        for (number, qos) in [(0, 1), (1, 2), (2, 1)] {
            backend.publish("down", &[number], qos)?;
            assert_eq!(ann.payload()?, [number]);
            ann.send_publish("up/reply", &[number], 0, false, &[])?;
        }
        backend.expect_silence()?;
        gate.wait();
        assert_eq!(ann.finish_publish(id, 1)?, 0);
        for expected in [&b"first"[..], &[0], &[1], &[2]] {
            assert_eq!(backend.payload()?, expected);
        }
        ann.expect_silence()?;
        ann.disconnect()?;
    }
    Ok(())
}

#[test]
fn publishes_awaiting_authorization_arrive_in_order_after_a_disconnect() -> Result<()> {
    let (_server, cluster, mut watch) = setup(1)?;
    let mut ann = connect(&cluster.nodes[0], &user("ann", "").will("ok/will", b"gone", 0, false))?;
    let payload = |number: u8| vec![number; 100 * usize::from(number)];
    for number in 0..60 {
        ann.send_publish(&format!("ok/{}", number / 3), &payload(number), 0, false, &[])?;
    }
    ann.send_packet(0xE0, &[])?;
    drop(ann);
    for number in 0..60 {
        assert!(watch.payload()? == payload(number), "{number}");
    }
    watch.expect_silence()
}

/// Waits until the service has got `count` requests that it will not answer.
fn await_hanging(server: &Server, count: usize) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        ensure!(server.count(r#""hang""#) == count, "the request has not arrived");
        Ok(())
    })
}

#[test]
fn disconnect_behind_an_unanswered_lookup_cancels_the_will_at_takeover() -> Result<()> {
    let (server, cluster, mut watch) = setup(1)?;
    let (node, login) = (&cluster.nodes[0], user("ann", ""));
    let mut old = connect(node, &login.clone().will("ok/will", b"gone", 0, false))?;
    // PUBLISH and DISCONNECT.
    old.send(b"\x30\x07\0\x04hang\0\xe0\0")?;
    await_hanging(&server, 1)?;
    connect(node, &login)?.publish("ok/a", b"back", 1)?;
    assert_eq!(watch.payload()?, b"back");
    assert!(node.metric("spanmq_takeovers_with_input_total")? >= 1.0);
    Ok(())
}

#[test]
fn lookups_for_a_will_or_subscribe_end_when_the_client_leaves() -> Result<()> {
    let (server, cluster, mut watch) = setup(1)?;
    let node = &cluster.nodes[0];
    let mut socket = TcpStream::connect(("127.0.0.1", node.mqtt_port()))?;
    // A CONNECT with a will.
    socket.write_all(b"\x10\x1a\0\x04MQTT\x04\x86\0\0\0\x01c\0\x04hang\0\0\0\x03bob")?;
    await_hanging(&server, 1)?;
    drop(socket);
    // Any CONNECT ends after 10 s, so wait less.
    within(Duration::from_secs(9), || {
        ensure!(node.metric(r#"spanmq_connects_total{result="left"}"#)? >= 1.0, "it still waits");
        Ok(())
    })?;

    let mut ann = connect(node, &user("ann", "").will("ok/will", b"gone", 0, false))?;
    ann.send_packet(0x82, b"\0\x01\0\0\x04hang\0")?;
    await_hanging(&server, 2)?;
    ann.send_publish("ok/a", b"last", 0, false, &[])?;
    drop(ann);
    assert_eq!([watch.payload()?, watch.payload()?], [b"last", b"gone"]);
    Ok(())
}

// A3: authorization fails closed while the HTTP service is down.
#[test]
fn http_authorizer_outage_refuses_requests_without_trying_later_rules() -> Result<()> {
    let (server, cluster, mut watch) = setup(1)?;
    let node = &cluster.nodes[0];
    server.set_down(true);
    let mut ann = connect(node, &user("ann", ""))?;
    assert_eq!(ann.publish("x", b"", 1)?, 0x80);
    assert_eq!(ann.subscribe_with(&[("x", 1), ("y", 1)], &[])?, [0x80; 2]);
    assert_eq!(connack(node, &user("bob", "").will("x", b"", 0, false))?, 0x88);
    let mut old = connect(node, &user("old", "").v311())?;
    old.send_publish("x", b"", 1, false, &[])?;
    assert_eq!(old.expect_close(WAIT_TIMEOUT)?, []);
    watch.publish("x", b"undisturbed", 1)?;
    assert_eq!(watch.payload()?, b"undisturbed");
    Ok(())
}

#[test]
fn rule_set_of_another_user_keeps_cached_http_decisions() -> Result<()> {
    use super::provisioning::{put, rule};
    let (server, cluster, _watch) = setup(1)?;
    let node = &cluster.nodes[0];
    let mut ann = connect(node, &user("ann", ""))?;
    assert_eq!(ann.publish("ok/a", b"", 1)?, 0);
    put(node, "users/bob", &[rule("deny", "#")])?;
    assert_eq!((ann.publish("ok/a", b"", 1)?, server.count("ok/a")), (0, 1));
    put(node, "users/ann", &[rule("deny", "#")])?;
    assert_eq!(ann.publish("ok/a", b"", 1)?, 0x87);
    Ok(())
}
