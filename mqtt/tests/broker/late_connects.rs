//! Connections that their clients have closed while the CONNECT waited.

use std::sync::atomic::Ordering;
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

fn let_pass(ms: u64) {
    let began = Instant::now();
    eventually("the time has passed", || began.elapsed() > Duration::from_millis(ms));
}

/// Makes the CONNECTs that `send` produces for the client `device` wait for over a second, and runs
/// `meanwhile` before they continue. `open` is the number of other connections before and afterwards.
fn delay(
    broker: &TestBroker,
    has_lapse: bool,
    open: [u64; 2],
    send: impl FnOnce() -> u64,
    meanwhile: impl FnOnce(),
) {
    // This CONNECT holds the lock on the client ID until its claim fails.
    let mut first = client::dial(broker.address(), V5);
    let connect = client::clean("device");
    let stall = broker.node.stall(Step::Propose, || first.send_connect(&connect).unwrap());
    let (metrics, count) = (broker.handle.metrics(), send());
    eventually("all are accepted", || metrics.connections.get() as u64 == open[0] + 1 + count);
    if has_lapse {
        broker.node.lapse.store(true, Ordering::SeqCst);
        let_pass(1_500);
        broker.node.lapse.store(false, Ordering::SeqCst);
    }
    // After a lapse, all writes are backdated for a second.
    let_pass(1_100);
    meanwhile();
    drop((stall, first));
    eventually("all have ended", || metrics.connections.get() as u64 == open[1]);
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
fn late_connection_leaves_a_session_in_use_and_newer_values_alone() {
    let broker = TestBroker::start();
    let mut writer = client::v5(broker.address(), "writer");
    let send = || {
        let connect = client::clean("device").property(Property::Four(0x11, 600));
        send_and_close(&broker, &connect, &[("d/door", b"open")], true);
        let connect = client::clean("device").will("d/status", b"offline", 1, true);
        send_and_close(&broker, &connect, &[("d/status", b"starting")], false);
        send_and_close(&broker, &client::clean("device").user("other"), &[("d/x", b"x")], true);
        3
    };
    delay(&broker, true, [1, 1], send, || {
        // The device connects to another node.
        broker.node.leave_will(7, "device", "d/status", b"gone");
        writer.publish_retained("d/door", b"closed", 1).unwrap();
        writer.publish_retained("d/status", b"online", 1).unwrap();
    });
    let mut reader = subscriber(&broker, "reader");
    assert_eq!(sorted_payloads(&mut reader, 2), ["closed", "online"]);
    reader.expect_idle().unwrap();
    assert_eq!(broker.node.node_of("device"), Some(7));
}

#[test]
fn late_connection_takes_over_an_older_one_whose_will_precedes_its_birth() {
    let broker = TestBroker::start();
    let connect = client::clean("device").will("d/status", b"offline", 1, true);
    let mut old = client::dial(broker.address(), V5);
    old.handshake(&connect).unwrap();
    let_pass(50);
    let send = || {
        send_and_close(&broker, &connect, &[("d/status", b"online")], true);
        1
    };
    delay(&broker, true, [1, 0], send, || {});
    assert_eq!(sorted_payloads(&mut subscriber(&broker, "reader"), 1), ["online"]);
}

#[test]
fn closed_connection_that_has_waited_without_a_hang_is_served_like_any_other() {
    let broker = TestBroker::start();
    let mut watcher = subscriber(&broker, "watcher");
    let send = || {
        let connect = client::clean("device").will("d/status", b"offline", 1, false);
        send_and_close(&broker, &connect, &[("d/level", b"1")], false);
        1
    };
    delay(&broker, false, [1, 1], send, || {});
    assert_eq!(sorted_payloads(&mut watcher, 2), ["1", "offline"]);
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
    delay(&broker, true, [2, 2], send, || {
        writer.publish_retained("d/level", b"2", 1).unwrap();
        assert_eq!(watcher.payload().unwrap(), b"2");
    });
    assert_eq!(sorted_payloads(&mut watcher, 4), ["1", "2", "offline", "online"]);
    assert_eq!(sorted_payloads(&mut subscriber(&broker, "reader"), 2), ["2", "offline"]);
}
