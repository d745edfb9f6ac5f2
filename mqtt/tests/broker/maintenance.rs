//! Draining a node, and stopping it while it still processes a CONNECT or the messages of a peer.

use std::time::Duration;

use spanmq_mqtt::ports::{Done, Outcomes};
use spanmq_test_client::Client;
use spanmq_test_client::Version::V5;

use crate::support::forward::forward;
use crate::support::node::Step;
use crate::support::{TestBroker, block_on, client, eventually};

/// Starts a broker and connects a client, whose claim of its session is still waiting for Raft.
/// Dropping the returned sender lets the claim fail.
fn connecting() -> (TestBroker, Client, tokio::sync::oneshot::Sender<()>) {
    let broker = TestBroker::start();
    client::v5(broker.address(), "first").try_subscribe("t", 0).unwrap();
    let mut client = client::dial(broker.address(), V5);
    eventually("the first client is gone", || broker.node.route_nodes("t").is_empty());
    let connect = || client.send_connect(&client::resume("late", 600)).unwrap();
    let claim = broker.node.stall(Step::Propose, connect);
    (broker, client, claim)
}

// Clients retry after a close, but some give up after a refusal.
#[test]
fn pending_connect_does_not_delay_a_node_stop_and_gets_no_connack() {
    let (broker, mut client, _claim) = connecting();
    broker.stop();
    assert!(client.read_connack().is_err());
}

// A refusal would be final for the publisher. If the stopped node does not answer, the peer resends
// the messages after the node has restarted.
#[test]
fn stopped_node_leaves_peer_messages_unanswered_instead_of_refusing() {
    let broker = TestBroker::start();
    broker.stop();
    let (sender, receiver) = std::sync::mpsc::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| sender.send(outcomes).unwrap());
    broker.home.receive_peer(
        (2, &mut Default::default()),
        (0..2).map(|lane| forward(1, lane)).collect(),
        done,
    );
    assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(10)).unwrap(), None);
}

#[test]
fn second_drain_stops_the_first_and_disconnects_the_remaining_clients() {
    let broker = TestBroker::start();
    let connect = |number| client::v5(broker.address(), &format!("c{number}"));
    let clients = Vec::from_iter((0..10).map(connect));
    let (handle, all) = (&broker.handle, clients.len() as i64);
    let connected = || handle.metrics().clients.get();
    block_on(async {
        let mut first = Box::pin(handle.drain(None, 1, Duration::ZERO));
        while connected() == all {
            let ended = tokio::time::timeout(Duration::from_millis(5), &mut first).await;
            assert!(ended.is_err(), "the drain ended while clients were connected");
        }
        let second = handle.drain(None, 1_000, Duration::ZERO);
        first.await;
        assert!(connected() > 0 && !handle.is_drained());
        second.await;
    });
    assert!(connected() == 0 && handle.is_drained());
}
