//! Wills, session expiry and takeover.

use std::sync::atomic::Ordering;

use spanmq_mqtt::config::Minority;
use spanmq_mqtt::ports::{Forward, Outcome, UNREACHABLE};
use spanmq_test_client::Version::{V5, V311};
use spanmq_test_client::{Client, Connect, Packet, Property};

use crate::support::{TestBroker, block_on, client, eventually};

fn watcher(broker: &TestBroker) -> Client {
    let mut client = client::v5(broker.address(), "watcher");
    client.try_subscribe("w/#", 0).unwrap();
    client
}

// [MQTT-3.1.2-8] [MQTT-3.1.2-15]
#[test]
fn a_lost_connection_publishes_its_will() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = client::dial(broker.address(), V311);
    client.handshake(&client::clean("c").will("w/c", b"gone", 1, true)).unwrap();
    drop(client);
    let publish = watcher.read_publish().unwrap();
    assert_eq!((publish.topic.as_str(), &publish.payload[..]), ("w/c", &b"gone"[..]));
    let mut late = client::v5(broker.address(), "late");
    late.try_subscribe("w/#", 0).unwrap();
    assert!(late.read_publish().unwrap().retain, "a retained will is kept");
}

#[test]
fn v3_client_refused_without_a_quorum_has_its_will_published_only_if_its_session_ends() {
    let broker =
        TestBroker::with(|config| (config.workers, config.minority) = (1, Minority::Strict));
    let mut watcher = watcher(&broker);
    let connect = |id: &str, resume| {
        let mut device = client::dial(broker.address(), V311);
        let connect = Connect { resume, ..client::clean(id) }.will("w/d", id.as_bytes(), 1, false);
        assert_eq!(device.handshake(&connect).unwrap().code, 0);
        device
    };
    let mut devices = ["resumes", "starts clean"].map(|id| connect(id, true));
    broker.node.lease.store(false, Ordering::SeqCst);
    for device in &mut devices {
        device.publish_raw(2, "t", 1, b"").unwrap();
        device.expect_idle().unwrap();
    }
    assert_eq!(watcher.publish("t", b"refused after the others", 1).unwrap(), 0x83);
    broker.node.lease.store(true, Ordering::SeqCst);
    for device in &mut devices {
        device.read_until_closed().unwrap();
    }
    let _returned = [connect("resumes", true), connect("starts clean", false)];
    assert_eq!(watcher.payload().unwrap(), b"starts clean");
    watcher.expect_silence().unwrap();
}

// [MQTT-3.1.2-10] [MQTT-3.14.4-3]
#[test]
fn disconnect_discards_the_will_unless_it_has_reason_0x04() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::clean("c").will("w/c", b"gone", 0, false)).unwrap();
    client.send(&[0xe0, 0]).unwrap();
    assert_eq!(client.read_until_closed().unwrap(), None);
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::clean("c").will("w/c", b"wanted", 0, false)).unwrap();
    client.send(&[0xe0, 1, 4]).unwrap();
    assert_eq!(watcher.read_publish().unwrap().payload, b"wanted", "DISCONNECT with will message");
    watcher.expect_idle().unwrap();
}

fn delayed(id: &str, seconds: u32, expiry_s: u32) -> Connect {
    let mut connect = client::resume(id, expiry_s).will("w/d", b"late", 0, false);
    connect.will.as_mut().unwrap().properties.push(Property::Four(0x18, seconds));
    connect
}

// [MQTT-3.1.3-9]
#[test]
fn a_delayed_will_is_not_published_when_the_client_comes_back_in_time() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&delayed("c", 60, 600)).unwrap();
    drop(client);
    eventually("the disconnect", || broker.handle.metrics().clients.get() == 1);
    let mut client = client::dial(broker.address(), V5);
    assert!(client.handshake(&client::resume("c", 600)).unwrap().session_present);
    client.send(&[0xe0, 0]).unwrap();
    client.read_until_closed().unwrap();
    watcher.expect_idle().unwrap();
    assert_eq!(broker.handle.metrics().wills_published.get(), 0);
}

// [MQTT-3.1.2-8]
#[test]
fn delayed_will_is_published_at_the_earlier_of_delay_and_session_end() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&delayed("a", 1, 600)).unwrap();
    drop(client);
    assert_eq!(watcher.read_publish().unwrap().payload, b"late");
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&delayed("b", 200, 1)).unwrap();
    drop(client);
    assert_eq!(watcher.read_publish().unwrap().payload, b"late");
    eventually("the session's end", || {
        let clients = block_on(broker.handle.clients(Default::default()));
        clients.iter().all(|client| &*client.client_id != "b")
    });
}

// [MQTT-3.1.2-4]
#[test]
fn clean_start_ends_the_old_session_and_publishes_its_delayed_will() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    for _ in 0..3 {
        let mut client = client::dial(broker.address(), V5);
        client.handshake(&delayed("c", 60, 600)).unwrap();
        drop(client);
        eventually("the disconnect", || broker.handle.metrics().clients.get() == 1);
        let mut clean = client::v5(broker.address(), "c");
        assert_eq!(watcher.read_publish().unwrap().payload, b"late");
        clean.send(&[0xe0, 0]).unwrap();
        clean.read_until_closed().unwrap();
    }
}

// Access rule A6: a will is authorized at CONNECT.
#[test]
fn connect_with_an_unauthorized_will_topic_is_refused() {
    let broker = TestBroker::start();
    for topic in ["secret/x", "$SYS/x", "$LINK/cluster/msg/x"] {
        let mut client = client::dial(broker.address(), V5);
        let connack = client.handshake(&client::clean("c").will(topic, b"", 0, false)).unwrap();
        assert_eq!(connack.outcome(), (false, 0x87), "{topic}");
    }
}

// Access rule A6: only the identity that created a session can take it over.
#[test]
fn session_can_be_taken_over_only_by_the_identity_that_created_it() {
    let broker = TestBroker::start();
    let mut owner = client::dial(broker.address(), V5);
    owner.handshake(&client::resume("c", 600).user("alice")).unwrap();
    let mut thief = client::dial(broker.address(), V5);
    let connack = thief.handshake(&client::resume("c", 600).user("mallory")).unwrap();
    assert_eq!(connack.outcome(), (false, 0x87));
    owner.expect_idle().unwrap();
}

#[test]
fn expired_session_and_its_routes_are_removed() {
    let broker = TestBroker::start();
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::resume("c", 1)).unwrap();
    client.try_subscribe("t", 1).unwrap();
    assert_eq!(broker.node.route_nodes("t"), [1]);
    drop(client);
    eventually("expiry", || broker.handle.metrics().sessions.get() == 0);
    eventually("the route's removal", || broker.node.route_nodes("t").is_empty());
    let mut client = client::dial(broker.address(), V5);
    assert!(!client.handshake(&client::resume("c", 1)).unwrap().session_present);
}

// [MQTT-3.1.2-6], 3.1.1 clean session
#[test]
fn mqtt_3_1_1_session_persists_without_clean_session() {
    let broker = TestBroker::start();
    let stay = Connect { resume: true, ..client::clean("c") };
    let mut client = client::dial(broker.address(), V311);
    assert_eq!(client.handshake(&stay).unwrap().outcome(), (false, 0));
    client.try_subscribe("t", 1).unwrap();
    client.send(&[0xe0, 0]).unwrap();
    client.read_until_closed().unwrap();
    let mut client = client::dial(broker.address(), V311);
    assert_eq!(client.handshake(&stay).unwrap().outcome(), (true, 0));
    client.publish_raw(2, "t", 1, b"x").unwrap();
    let packets = [client.read().unwrap(), client.read().unwrap()];
    assert!(packets.iter().any(|packet| matches!(packet, Packet::Publish { .. })));
    assert!(packets.iter().any(|packet| matches!(packet, Packet::Ack { kind: 4, .. })));
}

#[test]
fn a_will_with_message_expiry_0_is_accepted() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = client::dial(broker.address(), V5);
    let mut connect = client::clean("c").will("w/c", b"at once", 1, true);
    connect.will.as_mut().unwrap().properties.push(Property::Four(0x02, 0));
    assert_eq!(client.handshake(&connect).unwrap().code, 0);
    drop(client);
    // The will expires at publication, so it is neither delivered nor retained.
    eventually("the will", || broker.handle.metrics().wills_published.get() == 1);
    watcher.expect_idle().unwrap();
    let mut late = client::v5(broker.address(), "late");
    late.try_subscribe("w/#", 0).unwrap();
    late.expect_idle().unwrap();
}

// The node that the client reconnects to publishes the will left in the directory by the dead node.
// To preserve order, it does so before any new message from the client.
#[test]
fn will_left_by_a_dead_node_precedes_the_clients_new_messages() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    broker.node.leave_will(2, "c", "w/c", b"gone");
    let mut client = client::v5(broker.address(), "c");
    client.publish_raw(0, "w/c", 0, b"here").unwrap();
    assert_eq!(watcher.read_publish().unwrap().payload, b"gone");
    assert_eq!(watcher.read_publish().unwrap().payload, b"here");
    eventually("the will's removal", || !broker.node.keeps_will("c"));
}

// Also checks that the will is removed from the directory in the end, once it is no longer needed.
#[test]
fn will_of_the_previous_connection_precedes_messages_after_reconnect() {
    let broker = TestBroker::with(|config| config.workers = 3);
    let mut watcher = watcher(&broker);
    let connect = client::clean("c").will("w/c", b"gone", 1, true);
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&connect).unwrap();
    for round in 0..50 {
        if round % 2 == 0 {
            drop(client);
        }
        client = client::dial(broker.address(), V5);
        client.handshake(&connect).unwrap();
        client.publish_raw(0, "w/c", 0, b"here").unwrap();
        assert_eq!(watcher.read_publish().unwrap().payload, b"gone", "round {round}");
        assert_eq!(watcher.read_publish().unwrap().payload, b"here", "round {round}");
    }
    client.send(&[0xe0, 0]).unwrap();
    client.read_until_closed().unwrap();
    assert!(!broker.node.keeps_will("c"));
}

// The client's next connection may be on a node whose messages another worker of node 2 reads.
#[test]
fn qos_0_will_for_another_node_is_followed_by_a_marker_whose_refusal_does_not_matter() {
    for (qos, markers) in [(0, 1), (1, 0)] {
        let broker = TestBroker::start();
        broker.node.add_route(2, "w/#");
        broker.outside.outcomes.lock().extend([Outcome::Held, Outcome::Refused(UNREACHABLE)]);
        let mut client = client::dial(broker.address(), V5);
        client.handshake(&client::resume("c", 60).will("w/c", b"gone", qos, false)).unwrap();
        drop(client);
        eventually("the will is done", || {
            !broker.outside.forwards.lock().is_empty() && !broker.node.keeps_will("c")
        });
        let forwards = broker.outside.forwards.lock();
        let ((_, will), others) = forwards.split_first().unwrap();
        assert!(will.plain && will.message.payload == b"gone"[..]);
        let is_marker =
            |(node, it): &&(u64, Forward)| *node == 2 && !it.plain && it.lane == will.lane;
        assert_eq!((others.len(), others.iter().filter(is_marker).count()), (markers, markers));
    }
}
