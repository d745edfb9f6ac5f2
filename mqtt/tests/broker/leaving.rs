//! Messages left on a node for a session that another node has taken over (P1) are forwarded to the
//! new owner, even if the old node restarts in between.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use spanmq_clock::Instant;
use spanmq_mqtt::config::StoreConfig;
use spanmq_mqtt::ports::{Done, Outcome, Outcomes};
use spanmq_session::SessionExport;
use spanmq_test_client::Version::V5;

use crate::support::forward::forward;
use crate::support::{OneNode, TestBroker, block_on, client, eventually};

/// The epoch of another node's claim on the session, newer than any local epoch.
const CLAIM: u64 = 1_000;
/// The ID of a peer that may still have messages queued for the session.
const PENDING_SOURCE: u64 = 7;

fn start(node: &Arc<OneNode>, dir: &std::path::Path) -> TestBroker {
    let dir = Some(dir.to_owned());
    TestBroker::on(node.clone(), |config| {
        config.store = StoreConfig { dir, ..StoreConfig::default() };
    })
}

/// Creates the offline persistent session `keeper`, subscribed to `t`.
fn leave_waiting(broker: &TestBroker, qos: u8) {
    let mut keeper = client::dial(broker.address(), V5);
    keeper.handshake(&client::resume("keeper", 600)).unwrap();
    assert_eq!(keeper.try_subscribe("t", qos).unwrap(), qos);
    drop(keeper);
    eventually("the client is gone", || broker.handle.metrics().clients.get() == 0);
}

fn publish(broker: &TestBroker, numbers: std::ops::RangeInclusive<u16>) {
    let mut publisher = client::v5(broker.address(), "pub");
    for id in numbers {
        publisher.publish_raw(2, "t", id, &id.to_be_bytes()).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
    drop(publisher);
    eventually("the publisher is gone", || broker.handle.metrics().clients.get() == 0);
}

/// The numbers of the messages that are waiting to be forwarded to the session's new owner.
fn following(broker: &TestBroker) -> Vec<u16> {
    let parts = broker.handle.following();
    let exports = parts.into_iter().map(|(client_id, _, batch)| -> SessionExport {
        assert_eq!(&*client_id, "keeper");
        spanmq_session::codec::decode_export(&batch, Instant::now()).unwrap()
    });
    let messages = exports.flat_map(|export| export.messages);
    messages.map(|message| u16::from_be_bytes(message.payload[..].try_into().unwrap())).collect()
}

#[test]
fn messages_queued_after_hand_over_reach_the_new_owner_across_restarts() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = start(&node, dir.path());
    leave_waiting(&broker, 1);
    publish(&broker, 1..=3);
    drop(broker);
    // After the restart, the session's queue is on disk only, and new messages are added there too.
    let broker = start(&node, dir.path());
    assert!(
        block_on(broker.handle.hand_over("keeper".into(), CLAIM, vec![PENDING_SOURCE])).is_some()
    );
    publish(&broker, 4..=6);
    broker.node.take_session("keeper", PENDING_SOURCE);
    block_on(broker.handle.forget_session("keeper".into(), CLAIM, true));
    assert_eq!(following(&broker), [4, 5, 6]);
    broker.handle.followed("keeper", 1);
    drop(broker);
    let broker = start(&node, dir.path());
    assert_eq!(following(&broker), [5, 6]);
    assert!(block_on(broker.handle.held_sessions()).is_empty(), "the session itself has left");
    broker.handle.followed("keeper", 2);
    drop(broker);
    assert!(following(&start(&node, dir.path())).is_empty());
}

#[test]
fn peer_message_for_a_moved_session_is_forwarded_after_a_restart() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = start(&node, dir.path());
    leave_waiting(&broker, 1);
    assert!(
        block_on(broker.handle.hand_over("keeper".into(), CLAIM, vec![PENDING_SOURCE])).is_some()
    );
    broker.node.take_session("keeper", PENDING_SOURCE);
    block_on(broker.handle.forget_session("keeper".into(), CLAIM, true));
    drop(broker);
    let broker = start(&node, dir.path());
    assert_eq!(broker.handle.pending_sources().0, [PENDING_SOURCE].into());
    let held = Arc::new(AtomicBool::new(false));
    let done = Done::new({
        let held = held.clone();
        move |outcomes: Option<Outcomes>| {
            held.store(outcomes.is_some_and(|of| of.get(0) == Outcome::Held), Ordering::SeqCst);
        }
    });
    broker.handle.receive_peer(PENDING_SOURCE, vec![forward(9, 0)], done);
    eventually("the forwarding", || following(&broker) == [9]);
    assert!(!held.load(Ordering::SeqCst), "not acknowledged until the new owner has it");
    broker.handle.followed("keeper", 1);
    eventually("the acknowledgement", || held.load(Ordering::SeqCst));
    let (_, mark) = broker.handle.pending_sources();
    block_on(broker.handle.settled(PENDING_SOURCE, mark));
    drop(broker);
    assert!(
        start(&node, dir.path()).handle.pending_sources().0.is_empty(),
        "everything was forwarded"
    );
}

// After a restart, the old node does not know which messages the session's new owner has received,
// so it sends all of them again. Duplicates are allowed, loss is not.
#[test]
fn restart_during_hand_over_forwards_the_whole_queue_again() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = start(&node, dir.path());
    leave_waiting(&broker, 1);
    publish(&broker, 1..=3);
    assert!(block_on(broker.handle.hand_over("keeper".into(), CLAIM, vec![])).is_some());
    drop(broker);
    let broker = start(&node, dir.path());
    block_on(broker.handle.forget_session("keeper".into(), CLAIM, true));
    assert_eq!(following(&broker), [1, 2, 3]);
}

// The queue must be split, because the cluster port limits frames to 16 MiB.
#[test]
fn long_queue_of_a_moved_session_is_forwarded_in_several_batches() {
    let broker = TestBroker::with(|config| config.limits.inbox_bytes_max = 1 << 30);
    leave_waiting(&broker, 1);
    let mut publisher = client::v5(broker.address(), "pub");
    for id in 1..=9u16 {
        publisher.publish_raw(2, "t", id, &vec![0; 1_000_000]).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
    let batches = block_on(broker.handle.late_batches("keeper".into(), CLAIM, vec![]));
    assert!(batches.len() > 1 && batches.iter().all(|batch| batch.len() < 5 << 20));
    for batch in &batches {
        assert!(!block_on(broker.handle.take_late(batch)), "the session has moved");
    }
    block_on(broker.handle.claim_returned("keeper".into()));
    for batch in &batches {
        assert!(block_on(broker.handle.take_late(batch)));
    }
}

#[test]
fn messages_from_the_previous_owner_are_refused_while_the_session_is_handed_over() {
    let (former, owner) = (TestBroker::start(), TestBroker::start());
    leave_waiting(&former, 2);
    leave_waiting(&owner, 2);
    publish(&former, 1..=1);
    let [batch] = &block_on(former.handle.late_batches("keeper".into(), CLAIM, vec![]))[..] else {
        panic!("expected one batch");
    };
    assert!(block_on(owner.handle.hand_over("keeper".into(), CLAIM, vec![])).is_some());
    assert!(!block_on(owner.handle.take_late(batch)), "the batch would be lost");
    block_on(owner.handle.claim_returned("keeper".into()));
    assert!(block_on(owner.handle.take_late(batch)));
}

// A worker remembers which QoS 2 messages each session has received. Once a session is discarded,
// its successor must still get such a message when the previous owner forwards it.
#[test]
fn forwarded_qos_2_message_is_delivered_although_a_discarded_session_had_it() {
    let broker = TestBroker::with(|config| config.workers = 1);
    leave_waiting(&broker, 2);
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(4, "t", 1, b"once").unwrap();
    assert_eq!(publisher.read_ack(5).unwrap().code, 0);
    let [batch] = &block_on(broker.handle.late_batches("keeper".into(), CLAIM, vec![]))[..] else {
        panic!("expected one batch");
    };
    block_on(broker.handle.forget_session("keeper".into(), CLAIM, true));
    broker.node.take_session("keeper", 2);
    let mut keeper = client::dial(broker.address(), V5);
    assert!(keeper.handshake(&client::resume("keeper", 600)).unwrap().session_present);
    assert!(block_on(broker.handle.take_late(batch)));
    assert_eq!(keeper.read_publish().unwrap().payload, b"once");
    assert!(block_on(broker.handle.take_late(batch)));
    keeper.expect_idle().unwrap();
}
