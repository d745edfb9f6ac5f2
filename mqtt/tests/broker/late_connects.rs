//! Connections that their clients have closed while the CONNECT waited.

use std::time::{Duration, Instant};

use spanmq_test_client::Version::V5;
use spanmq_test_client::{Client, Connect, Property};

use crate::support::node::Step;
use crate::support::{TestBroker, client, eventually};

/// Sends CONNECT and retained messages, and closes the connection.
fn send_and_close(
    broker: &TestBroker,
    connect: &Connect,
    retained: &[(&str, &[u8])],
    has_disconnect: bool,
) {
    client::at_once(&mut client::dial(broker.address(), V5), |it| {
        it.send_connect(connect).unwrap();
        for (topic, payload) in retained {
            it.send_publish(topic, payload, 1, true, &[]).unwrap();
        }
        if has_disconnect {
            it.send_packet(0xe0, &[]).unwrap();
        }
    });
}

/// Makes the CONNECTs that `send` produces for the client `device` wait for over a second, and runs
/// `meanwhile` before they continue. Returns when only the `staying` connections are left.
fn delay(broker: &TestBroker, staying: u64, send: impl FnOnce() -> u64, meanwhile: impl FnOnce()) {
    // This CONNECT holds the lock on the client ID until its claim fails.
    let mut first = client::dial(broker.address(), V5);
    let connect = client::clean("device");
    let stall = broker.node.stall(Step::Propose, || first.send_connect(&connect).unwrap());
    let (metrics, count) = (broker.handle.metrics(), send());
    eventually("all are accepted", || metrics.connections.get() as u64 == staying + 1 + count);
    let sent = Instant::now();
    eventually("a second has passed", || sent.elapsed() > Duration::from_millis(1_100));
    meanwhile();
    drop((stall, first));
    eventually("all have ended", || metrics.connections.get() as u64 == staying);
}

fn subscriber(broker: &TestBroker, id: &str) -> Client {
    let mut client = client::v5(broker.address(), id);
    client.subscribe("d/#", 0).unwrap();
    client
}

fn sorted_payloads(client: &mut Client, count: usize) -> Vec<String> {
    let next = |_| String::from_utf8(client.payload().unwrap()).unwrap();
    let mut payloads = Vec::from_iter((0..count).map(next));
    payloads.sort_unstable();
    payloads
}

#[test]
fn late_connection_leaves_the_session_and_newer_values_alone() {
    let broker = TestBroker::start();
    let mut device = client::dial(broker.address(), V5);
    device.handshake(&client::resume("device", 600)).unwrap();
    device.subscribe("command", 1).unwrap();
    let send = || {
        let connect = client::clean("device").property(Property::Four(0x11, 600));
        send_and_close(&broker, &connect, &[("d/door", b"open")], true);
        let connect = client::clean("device").will("d/status", b"offline", 1, true);
        send_and_close(&broker, &connect, &[("d/status", b"starting")], false);
        send_and_close(&broker, &client::clean("device").user("other"), &[("d/x", b"x")], true);
        3
    };
    delay(&broker, 1, send, || {
        device.publish_retained("d/door", b"closed", 1).unwrap();
        device.publish_retained("d/status", b"online", 1).unwrap();
    });
    let mut reader = subscriber(&broker, "reader");
    assert_eq!(sorted_payloads(&mut reader, 2), ["closed", "online"]);
    reader.publish("command", b"go", 1).unwrap();
    assert_eq!(device.payload().unwrap(), b"go");
    reader.expect_idle().unwrap();
}

#[test]
fn late_connection_delivers_a_superseded_qos_1_value_and_a_will_after_its_birth() {
    let broker = TestBroker::with(|config| config.workers = 1);
    let (mut watcher, mut writer) =
        (subscriber(&broker, "watcher"), client::v5(broker.address(), "writer"));
    let send = || {
        let connect = client::clean("device").will("d/status", b"offline", 1, true);
        send_and_close(&broker, &connect, &[("d/status", b"online"), ("d/level", b"1")], false);
        1
    };
    delay(&broker, 2, send, || {
        writer.publish_retained("d/level", b"2", 1).unwrap();
        assert_eq!(watcher.payload().unwrap(), b"2");
    });
    assert_eq!(sorted_payloads(&mut watcher, 4), ["1", "2", "offline", "online"]);
    assert_eq!(sorted_payloads(&mut subscriber(&broker, "reader"), 2), ["2", "offline"]);
}
