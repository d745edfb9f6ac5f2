//! A node that is drained or stops, as seen by a client whose CONNECT came before.

use std::sync::atomic::Ordering;

use spanmq_mqtt::ports::{Done, Outcomes};

use crate::support::client::{Client, Connect};
use crate::support::forward::forward;
use crate::support::{OneNode, TestBroker, block_on, eventually};

const ELSEWHERE: u64 = 2;

/// A client whose session comes from another node, which answers only when `before` has ended.
fn connect_while(before: impl FnOnce(&TestBroker)) -> (TestBroker, Client) {
    let node = OneNode::new();
    node.add_session(ELSEWHERE, "mover", "t");
    let broker = TestBroker::on(node, |_| {});
    let mut client = Client::dial(broker.address(), true);
    let door = broker.outside.door.blocking_write();
    client.send_connect(&Connect::resume("mover", 600));
    eventually("its session is asked for", || broker.outside.asked.load(Ordering::SeqCst) > 0);
    before(&broker);
    drop(door);
    (broker, client)
}

#[test]
fn a_client_whose_session_came_while_the_node_was_drained_is_sent_away() {
    let (broker, mut client) = connect_while(|broker| {
        // Ends, as nobody else is here.
        block_on(broker.handle.drain(None, 1_000, std::time::Duration::ZERO));
    });
    assert_eq!((client.read_kind(2).body[1], client.closed()), (0, Some(0x9C)));
    assert_eq!(broker.handle.metrics().clients.get(), 0);
    broker.handle.end_drain();
    Client::dial(broker.address(), true).connect(&Connect::resume("mover", 600));
}

#[test]
fn a_client_whose_session_is_on_its_way_does_not_hold_up_a_node_that_stops() {
    let (_broker, mut client) = connect_while(TestBroker::stop);
    assert_eq!((client.read_kind(2).body[1], client.closed()), (0x88, None));
}

// A refusal would be final for who published: what is not held yet is for the next run of the node.
#[test]
fn a_node_that_has_stopped_refuses_nothing_that_a_peer_brings() {
    let broker = TestBroker::start();
    broker.stop();
    let (tell, told) = std::sync::mpsc::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| tell.send(outcomes).unwrap());
    broker.handle.receive_peer(ELSEWHERE, (0..2).map(|lane| forward(1, lane)).collect(), done);
    assert_eq!(told.recv_timeout(std::time::Duration::from_secs(10)).unwrap(), None);
}
