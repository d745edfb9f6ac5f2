//! A trace names the true cause for which a connection, session or message has ended.

use std::io::Write as _;
use std::net::TcpStream;

use anyhow::{Context as _, Result};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::{ACL, Setup, change_link, linked, routes_learnt};
use cluster_tests::harness::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::trace::Trace;

/// The property Will Delay Interval, and the subscription option No Local.
const WILL_DELAY: u8 = 0x18;
const NO_LOCAL: u8 = 0b100;

#[test]
fn trace_tells_takeovers_from_the_actions_of_an_operator() -> Result<()> {
    let cluster = Setup::default().start("a", 1)?;
    let (node, port) = (&cluster.nodes[0], cluster.nodes[0].mqtt_port());
    let trace = Trace::start(node, &json!({ "clientid": "twin" }), "")?;
    let taken = "twin disconnected: another connection with the same client ID has taken over";
    let persistent = Connect::new("twin").persistent();
    let _resumed = [Client::connect(port, &persistent)?, Client::connect(port, &persistent)?];
    trace.step("a", &format!("{taken} the session"))?;
    let _clean = Client::simple(port, "twin")?;
    trace.step("a", &format!("{taken}, with a new session"))?;
    trace.step("a", "the session of twin has ended: the client ID has a new session")?;
    assert!(!trace.becomes(|_| true)?.to_string().contains("operator"));
    node.rest().delete("/clients/twin")?.expect(204)?;
    trace.step("a", "twin disconnected: an operator has disconnected it").map(drop)
}

#[test]
fn trace_of_an_address_shows_connections_that_fail_before_their_connect() -> Result<()> {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let config = r#"listeners.ws.web.bind = "127.0.0.1:0"
        listeners.ssl.lb { bind = "127.0.0.1:0", proxy_protocol = true
            ssl_options { certfile = "DIR/cert", keyfile = "DIR/key" } }
        listeners.tcp.one { bind = "127.0.0.1:0", max_connections = 1 }"#;
    let setup = Setup::default().config(config).file("cert", &identity.cert.pem());
    let cluster = setup.file("key", &identity.signing_key.serialize_pem()).start("a", 1)?;
    let node = &cluster.nodes[0];
    let near = Trace::start(node, &json!({ "ip": "127.0.0.1" }), "")?;
    let far = Trace::start(node, &json!({ "ip": "203.0.113.7" }), "")?;
    let send = |listener: &str, bytes: &[u8]| -> Result<TcpStream> {
        let mut stream = TcpStream::connect(node.addresses().mqtt[listener])?;
        stream.write_all(bytes)?;
        Ok(stream)
    };
    let connect = Connect::new("device").encode();
    let proxied = [b"PROXY TCP4 203.0.113.7 192.0.2.1 40000 8883\r\n", &connect[..]].concat();
    let page = b"GET /wrong HTTP/1.1\r\nHost: x\r\n\r\n";
    for (trace, listener, bytes, cause) in [
        (&near, "ssl:lb", &connect[..], "there is no valid PROXY header"),
        (
            &far,
            "ssl:lb",
            &proxied[..],
            "the TLS handshake has failed: the client does not speak TLS",
        ),
        (&near, "ws:web", &page[..], "the WebSocket upgrade has failed"),
        (&near, "tcp:default", &page[..], "its first packet is not a valid CONNECT"),
    ] {
        let _open = send(listener, bytes)?;
        let step = trace.step("a", &format!("a connection failed: {cause}"))?;
        assert!(step["detail"].as_str().context("no detail")?.contains(listener), "{step}");
    }
    drop(send("tcp:default", b"")?);
    near.step("a", "a connection failed: the client has closed the connection")?;
    let _first = Client::simple(node.addresses().mqtt["tcp:one"].port(), "first")?;
    let _second = send("tcp:one", b"")?;
    near.step("a", "a connection failed: the node or the listener has reached its limit").map(drop)
}

#[test]
fn trace_shows_what_becomes_of_retained_values_and_wills() -> Result<()> {
    let cluster = Setup::default().start("a", 1)?;
    let (node, port) = (&cluster.nodes[0], cluster.nodes[0].mqtt_port());
    let trace = Trace::start(node, &json!({ "topic": "state" }), "")?;
    let with_will = |id| Connect::new(id).will("state", b"offline", 1, true);
    Client::connect(port, &with_will("polite"))?.0.disconnect()?;
    trace.step("a", "the will of polite is not published: the client has sent DISCONNECT")?;
    drop(Client::connect(port, &with_will("rude"))?);
    trace.step("a", "received from rude: it is the client's will")?;
    trace.step("a", "stored as the topic's retained value")?;

    let mut delayed = with_will("old").persistent();
    delayed.will.iter_mut().for_each(|it| it.properties.push(Property::Four(WILL_DELAY, 600)));
    drop(Client::connect(port, &delayed)?);
    trace.step("a", "the will of old is delayed")?;
    let mut successor = Client::simple(port, "new")?;
    // Dates are in milliseconds, and the value must be later than the will.
    std::thread::sleep(std::time::Duration::from_millis(5));
    successor.publish_retained("state", b"online", 1)?;
    node.rest().delete("/clients/old")?.expect(204)?;
    trace.step("a", "the will of old is not published: its topic has a newer retained value")?;
    successor.publish_retained("state", b"", 1)?;
    trace.step("a", "deletes the topic's retained value").map(drop)
}

#[test]
fn trace_of_a_subscriber_shows_what_it_did_not_get() -> Result<()> {
    let rules = format!("{{deny, all, publish, [\"t/secret\"]}}.\n{ACL}");
    let cluster = Setup::default().file("acl.conf", &rules).start("a", 2)?;
    let (node, port) = (&cluster.nodes[0], cluster.nodes[0].mqtt_port());
    let mut device = Client::simple(cluster.nodes[1].mqtt_port(), "device")?;
    let mut service = Client::simple(port, "service")?;
    service.subscribe_with(&[("t/#", 1 | NO_LOCAL)], &[])?;
    let (mut archive, _) = Client::connect(port, &Connect::new("archive").persistent())?;
    archive.subscribe("log", 1)?;
    archive.disconnect()?;
    let is_offline = |it: serde_json::Value| (it["connected"] == false).then_some(());
    eventually(WAIT_TIMEOUT, || {
        is_offline(node.rest().get("/clients/archive")?.expect(200)?).context("still connected")
    })?;
    device.publish("log", b"before", 1)?;

    let trace = Trace::start(node, &json!({ "clientid": "service" }), "")?;
    device.publish("other", b"x", 1)?;
    device.publish("t/secret", b"x", 1)?;
    trace.step("a", "denied for device")?;
    service.publish("t/own", b"x", 1)?;
    trace.step("a", "not sent to service: its subscription excludes its own messages")?;
    assert!(!trace.becomes(|_| true)?.to_string().contains("\"other\""));

    let trace = Trace::start(node, &json!({ "clientid": "archive" }), "")?;
    device.publish("log", b"during", 1)?;
    trace.step("a", "queued for archive")?;
    node.rest().delete("/clients/archive")?.expect(204)?;
    trace.step("a", "the session of archive has ended: an operator has deleted it")?;
    assert_eq!(trace.step("a", "dropped for archive: the session has ended")?["topic"], "log");
    trace.step("a", "dropped for archive: the session has ended: 1 message that").map(drop)
}

#[test]
fn trace_names_the_disabled_half_of_a_link() -> Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["t/#"])?;
    let mut service = Client::simple(b.nodes[0].mqtt_port(), "service")?;
    service.subscribe("t/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let trace = Trace::start(&a.nodes[0], &json!({ "clientid": "device" }), "not_allowed")?;
    let mut device = Client::simple(a.nodes[0].mqtt_port(), "device")?;
    change_link(&b, "a", &json!({ "enable": false }))?;
    device.publish("t/1", b"x", 1)?;
    // The link learns of the change only when it sends this message.
    trace.step("a", "buffered for link b: the remote's half of the link is disabled")?;
    assert!(!trace.becomes(|_| true)?.to_string().contains("acknowledged"));

    change_link(&a, "b", &json!({ "enable": false }))?;
    device.publish("t/2", b"x", 1)?;
    assert_eq!(trace.step("a", "not sent to b: the link is disabled")?["topic"], "t/2");
    a.nodes[0].rest().delete("/cluster/links/link/b")?.expect(204)?;
    trace.step("a", "dropped at link b: the link was deleted")?;
    Ok(())
}

#[test]
fn trace_shows_qos_0_that_is_dropped_for_an_unreachable_node() -> Result<()> {
    let mut cluster = Setup::default().config("cluster.lost_after = 1h").start("a", 3)?;
    let mut service = Client::simple(cluster.nodes[2].mqtt_port(), "service")?;
    service.subscribe("t", 0)?;
    let (living, dying) = cluster.nodes.split_at_mut(2);
    let trace = Trace::start(&living[0], &json!({ "clientid": "device" }), "")?;
    let mut device = Client::simple(living[0].mqtt_port(), "device")?;
    dying[0].kill();
    device.publish("t", b"x", 0)?;
    trace.step("a", "dropped: the connection to the subscriber's node is down").map(drop)
}
