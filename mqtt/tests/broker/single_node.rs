//! A single-node cluster does not register clean sessions without a will in the session directory.

use std::sync::atomic::Ordering;

use crate::support::client::{Client, Connect};
use crate::support::{TestBroker, block_on, eventually};

fn alone() -> TestBroker {
    let broker = TestBroker::start();
    broker.node.alone.store(true, Ordering::SeqCst);
    broker
}

#[test]
fn single_node_registers_only_persistent_sessions_and_wills() {
    let broker = alone();
    let mut plain = Client::v5(broker.address(), "plain");
    assert_eq!(plain.subscribe("t", 0), 0);
    plain.publish(0, "t", 0, b"x");
    assert_eq!(plain.read_publish().payload, b"x");
    assert!(!broker.node.has_session("plain"));
    let mut persistent = Client::dial(broker.address(), true);
    persistent.connect(&Connect::resume("persistent", 600));
    // A will creates a directory entry, which lasts only as long as the connection.
    let mut with_will = Client::dial(broker.address(), true);
    with_will.connect(&Connect::new("willing").will("w", b"gone", 0, false));
    assert!(broker.node.has_session("persistent") && broker.node.has_session("willing"));
}

// Session takeover: [MQTT-3.1.4-3], rule A3.
#[test]
fn single_node_allows_takeover_only_by_the_same_user() {
    let broker = alone();
    let mut first = Client::v5(broker.address(), "c");
    let mut stranger = Client::dial(broker.address(), true);
    let refused = stranger.connect(&Connect::new("c").user("stranger"));
    assert_eq!(refused.body[..2], [0, 0x87]);
    assert_eq!(first.subscribe("t", 0), 0, "the first client is unaffected");
    let _second = Client::v5(broker.address(), "c");
    assert_eq!(first.closed(), Some(0x8e));
    assert_eq!(broker.handle.metrics().clients.get(), 1);
}

#[test]
fn late_end_of_an_old_session_does_not_close_the_new_connection() {
    let broker = alone();
    let mut first = Client::dial(broker.address(), true);
    first.connect(&Connect::new("c").will("w", b"gone", 0, false));
    let [(_, epoch)] = block_on(broker.handle.connected())[..] else { panic!("not one client") };
    first.packet(0xe0, &[]);
    eventually("its session ends", || !broker.node.has_session("c"));
    let mut second = Client::v5(broker.address(), "c");
    block_on(broker.handle.session_ended("c".into(), epoch));
    assert_eq!(second.subscribe("t", 0), 0);
}

#[test]
fn late_registered_connection_stays_in_the_directory_until_it_closes() {
    let broker = alone();
    let client = Client::v5(broker.address(), "c");
    let here = block_on(broker.handle.connected());
    assert_eq!(here, [("c".into(), spanmq_mqtt::UNCLAIMED)]);
    block_on(broker.handle.confirm_presence("c".into(), spanmq_mqtt::UNCLAIMED));
    assert!(broker.node.has_session("c"));
    drop(client);
    eventually("its session ends", || !broker.node.has_session("c"));
}
