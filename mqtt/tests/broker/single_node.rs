//! A single-node cluster does not register clean sessions without a will in the session directory.

use std::sync::atomic::Ordering;

use spanmq_test_client::Version::V5;

use crate::support::{TestBroker, block_on, client, eventually};

fn alone() -> TestBroker {
    let broker = TestBroker::start();
    broker.node.alone.store(true, Ordering::SeqCst);
    broker
}

#[test]
fn single_node_adds_only_persistent_sessions_and_wills_to_the_directory() {
    let broker = alone();
    let mut plain = client::v5(broker.address(), "plain");
    assert_eq!(plain.try_subscribe("t", 0).unwrap(), 0);
    plain.publish_raw(0, "t", 0, b"x").unwrap();
    assert_eq!(plain.read_publish().unwrap().payload, b"x");
    assert!(!broker.node.has_session("plain"));
    let mut persistent = client::dial(broker.address(), V5);
    persistent.handshake(&client::resume("persistent", 600)).unwrap();
    // A will creates a directory entry, which lasts only as long as the connection.
    let mut with_will = client::dial(broker.address(), V5);
    with_will.handshake(&client::clean("willing").will("w", b"gone", 0, false)).unwrap();
    assert!(broker.node.has_session("persistent") && broker.node.has_session("willing"));
}

// Session takeover: [MQTT-3.1.4-3], rule A3.
#[test]
fn single_node_allows_takeover_only_by_the_same_user() {
    let broker = alone();
    let mut first = client::v5(broker.address(), "c");
    let mut stranger = client::dial(broker.address(), V5);
    let refused = stranger.handshake(&client::clean("c").user("stranger")).unwrap();
    assert_eq!(refused.outcome(), (false, 0x87));
    assert_eq!(first.try_subscribe("t", 0).unwrap(), 0, "the first client is unaffected");
    let _second = client::v5(broker.address(), "c");
    assert_eq!(first.read_until_closed().unwrap(), Some(0x8e));
    assert_eq!(broker.handle.metrics().clients.get(), 1);
}

#[test]
fn stale_session_ended_event_does_not_close_the_clients_new_connection() {
    let broker = alone();
    let mut first = client::dial(broker.address(), V5);
    first.handshake(&client::clean("c").will("w", b"gone", 0, false)).unwrap();
    let [(_, epoch)] = block_on(broker.home.connected())[..] else { panic!("not one client") };
    first.send_packet(0xe0, &[]).unwrap();
    eventually("its session ends", || !broker.node.has_session("c"));
    let mut second = client::v5(broker.address(), "c");
    block_on(broker.home.session_ended("c".into(), epoch));
    assert_eq!(second.try_subscribe("t", 0).unwrap(), 0);
}

#[test]
fn clean_session_added_to_the_directory_later_is_removed_on_disconnect() {
    let broker = alone();
    let client = client::v5(broker.address(), "c");
    let here = block_on(broker.home.connected());
    assert_eq!(here, [("c".into(), spanmq_mqtt::UNCLAIMED)]);
    block_on(broker.home.confirm_presence("c".into(), spanmq_mqtt::UNCLAIMED));
    assert!(broker.node.has_session("c"));
    drop(client);
    eventually("its session ends", || !broker.node.has_session("c"));
}
