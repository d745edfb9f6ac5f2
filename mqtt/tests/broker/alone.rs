//! A node without others keeps connections that end with their session to itself.

use std::sync::atomic::Ordering;

use crate::support::client::{Client, Connect};
use crate::support::{TestBroker, block_on, eventually};

fn alone() -> TestBroker {
    let broker = TestBroker::start();
    broker.node.alone.store(true, Ordering::SeqCst);
    broker
}

#[test]
fn only_sessions_and_wills_that_outlive_their_connection_are_written_down() {
    let broker = alone();
    let mut plain = Client::v5(broker.address(), "plain");
    assert_eq!(plain.subscribe("t", 0), 0);
    plain.publish(0, "t", 0, b"x");
    assert_eq!(plain.read_publish().payload, b"x");
    assert!(!broker.node.has_session("plain"));
    let mut persistent = Client::dial(broker.address(), true);
    persistent.connect(&Connect::resume("persistent", 600));
    // Its entry goes when its connection does.
    let mut willing = Client::dial(broker.address(), true);
    willing.connect(&Connect::new("willing").will("w", b"gone", 0, false));
    assert!(broker.node.has_session("persistent") && broker.node.has_session("willing"));
}

// [MQTT-3.1.4-3], A3
#[test]
fn the_next_connection_of_a_client_ends_the_first_one_and_that_of_another_user_is_refused() {
    let broker = alone();
    let mut first = Client::v5(broker.address(), "c");
    let mut stranger = Client::dial(broker.address(), true);
    let refused = stranger.connect(&Connect::new("c").user("stranger"));
    assert_eq!(refused.body[..2], [0, 0x87]);
    assert_eq!(first.subscribe("t", 0), 0, "and nobody else notices");
    let _second = Client::v5(broker.address(), "c");
    assert_eq!(first.closed(), Some(0x8e));
    assert_eq!(broker.handle.metrics().clients.get(), 1);
}

#[test]
fn word_of_the_end_of_a_former_session_comes_late_and_leaves_the_new_connection_alone() {
    let broker = alone();
    let mut first = Client::dial(broker.address(), true);
    first.connect(&Connect::new("c").will("w", b"gone", 0, false));
    let [(_, epoch)] = block_on(broker.handle.connected())[..] else { panic!("one is connected") };
    first.packet(0xe0, &[]);
    eventually("its session ends", || !broker.node.has_session("c"));
    let mut second = Client::v5(broker.address(), "c");
    block_on(broker.handle.session_ended("c".into(), epoch));
    assert_eq!(second.subscribe("t", 0), 0);
}

#[test]
fn a_directory_that_is_told_later_knows_the_connection_until_it_ends() {
    let broker = alone();
    let client = Client::v5(broker.address(), "c");
    let here = block_on(broker.handle.connected());
    assert_eq!(here, [("c".into(), spanmq_mqtt::UNCLAIMED)]);
    block_on(broker.handle.confirm_presence("c".into(), spanmq_mqtt::UNCLAIMED));
    assert!(broker.node.has_session("c"));
    drop(client);
    eventually("its session ends", || !broker.node.has_session("c"));
}
