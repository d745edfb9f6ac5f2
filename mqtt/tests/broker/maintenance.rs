//! Draining or stopping a node while a client's CONNECT is still being processed.

use std::sync::atomic::Ordering;

use spanmq_mqtt::ports::{Done, Outcomes};

use crate::support::client::{Client, Connect};
use crate::support::forward::forward;
use crate::support::{OneNode, TestBroker, block_on, eventually};

const ELSEWHERE: u64 = 2;

/// Connects a client whose session is on another node. That node's reply to the hand-over request
/// is delayed until `before` has returned.
fn connect_while(before: impl FnOnce(&TestBroker)) -> (TestBroker, Client) {
    let node = OneNode::new();
    node.add_session(ELSEWHERE, "mover", "t");
    let broker = TestBroker::on(node, |_| {});
    let mut client = Client::dial(broker.address(), true);
    let freeze_gate = broker.outside.freeze_gate.blocking_write();
    client.send_connect(&Connect::resume("mover", 600));
    eventually("the hand-over request", || broker.outside.freezes.load(Ordering::SeqCst) > 0);
    before(&broker);
    drop(freeze_gate);
    (broker, client)
}

#[test]
fn client_completing_a_hand_over_during_a_drain_is_redirected() {
    let (broker, mut client) = connect_while(|broker| {
        // The drain completes, because no other client is connected.
        block_on(broker.handle.drain(None, 1_000, std::time::Duration::ZERO));
    });
    assert_eq!((client.read_kind(2).body[1], client.closed()), (0, Some(0x9C)));
    assert_eq!(broker.handle.metrics().clients.get(), 0);
    broker.handle.end_drain();
    Client::dial(broker.address(), true).connect(&Connect::resume("mover", 600));
}

#[test]
fn pending_hand_over_does_not_delay_a_node_stop() {
    let (_broker, mut client) = connect_while(TestBroker::stop);
    assert_eq!((client.read_kind(2).body[1], client.closed()), (0x88, None));
}

// A refusal would be final for the publisher. Without an answer, the peer resends after the
// restart.
#[test]
fn stopped_node_leaves_peer_messages_unanswered_instead_of_refusing() {
    let broker = TestBroker::start();
    broker.stop();
    let (sender, receiver) = std::sync::mpsc::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| sender.send(outcomes).unwrap());
    broker.handle.receive_peer(ELSEWHERE, (0..2).map(|lane| forward(1, lane)).collect(), done);
    assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(10)).unwrap(), None);
}
