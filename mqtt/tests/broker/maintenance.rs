//! Draining or stopping a node while a client's CONNECT is still being processed.

use std::sync::atomic::Ordering;

use spanmq_mqtt::ports::{Done, Outcomes};
use spanmq_test_client::Client;
use spanmq_test_client::Version::V5;

use crate::support::forward::forward;
use crate::support::{OneNode, TestBroker, block_on, client, eventually};

const ELSEWHERE: u64 = 2;

/// Connects a client whose session is on another node. That node's reply to the hand-over request
/// is delayed until `before` has returned.
fn connect_while(before: impl FnOnce(&TestBroker)) -> (TestBroker, Client) {
    let node = OneNode::new();
    node.add_session(ELSEWHERE, "mover", "t");
    let broker = TestBroker::on(node, |_| {});
    let mut client = client::dial(broker.address(), V5);
    let freeze_gate = broker.outside.freeze_gate.blocking_write();
    client.send_connect(&client::resume("mover", 600)).unwrap();
    eventually("the hand-over request", || broker.outside.freezes.load(Ordering::SeqCst) > 0);
    before(&broker);
    drop(freeze_gate);
    (broker, client)
}

#[test]
fn client_completing_a_hand_over_during_a_drain_is_redirected() {
    let (broker, mut client) = connect_while(|broker| {
        // Drain the node while the CONNECT waits. The drain completes, because no other client is
        // connected.
        block_on(broker.handle.drain(None, 1_000, std::time::Duration::ZERO));
    });
    assert_eq!(
        (client.read_connack().unwrap().code, client.read_until_closed().unwrap()),
        (0, Some(0x9C))
    );
    assert_eq!(broker.handle.metrics().clients.get(), 0);
    broker.handle.end_drain();
    client::dial(broker.address(), V5).handshake(&client::resume("mover", 600)).unwrap();
}

#[test]
fn pending_hand_over_does_not_delay_a_node_stop() {
    let (_broker, mut client) = connect_while(TestBroker::stop);
    assert_eq!(
        (client.read_connack().unwrap().code, client.read_until_closed().unwrap()),
        (0x88, None)
    );
}

// A refusal would be final for the publisher. If the stopped node does not answer, the peer resends
// the messages after the node has restarted.
#[test]
fn stopped_node_leaves_peer_messages_unanswered_instead_of_refusing() {
    let broker = TestBroker::start();
    broker.stop();
    let (sender, receiver) = std::sync::mpsc::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| sender.send(outcomes).unwrap());
    broker.handle.receive_peer(ELSEWHERE, (0..2).map(|lane| forward(1, lane)).collect(), done);
    assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(10)).unwrap(), None);
}
