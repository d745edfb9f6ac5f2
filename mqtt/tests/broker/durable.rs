//! Persistent sessions across a restart of the node (docs/guarantees.md, P1, P2).

use std::path::Path;

use spanmq_mqtt::config::{Durability, StoreConfig};
use spanmq_test_client::Version::V5;
use spanmq_test_client::{Client, framed, unsubscribe};

use crate::support::node::Step;
use crate::support::{OneNode, TestBroker, client, eventually};

fn start(node: &std::sync::Arc<OneNode>, dir: &Path, durability: Durability) -> TestBroker {
    TestBroker::in_dir(node.clone(), dir, |config| config.store.durability = durability).unwrap()
}

fn resume(broker: &TestBroker, id: &str) -> (Client, bool) {
    let mut client = client::dial(broker.address(), V5);
    let present = client.handshake(&client::resume(id, 600)).unwrap().session_present;
    (client, present)
}

#[test]
fn acknowledged_messages_survive_a_restart() {
    for durability in [Durability::Local, Durability::LocalFsync] {
        let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
        let broker = start(&node, dir.path(), durability);
        let (mut client, _) = resume(&broker, "keeper");
        assert_eq!(client.try_subscribe("t/#", 2).unwrap(), 2);
        drop(client);
        eventually("the client is gone", || broker.handle.metrics().clients.get() == 0);
        let mut publisher = client::v5(broker.address(), "pub");
        for id in 1..=20 {
            publisher.publish_raw(if id % 2 == 0 { 2 } else { 4 }, "t/x", id, &[id as u8]).unwrap();
            let answer = publisher.read_ack(if id % 2 == 0 { 4 } else { 5 }).unwrap();
            assert_eq!((answer.id, answer.code), (id, 0));
        }
        drop(publisher);
        drop(broker);
        let broker = start(&node, dir.path(), durability);
        let (mut client, present) = resume(&broker, "keeper");
        assert!(present);
        for id in 1..=20u8 {
            let publish = client.read_publish().unwrap();
            assert_eq!((publish.payload, publish.dup), (vec![id], false));
            client.ack(if publish.qos == 1 { 4 } else { 5 }, publish.id).unwrap();
        }
        for _ in 0..10 {
            let pubrel = client.read_ack(6).unwrap();
            client.ack(7, pubrel.id).unwrap();
        }
        client.expect_idle().unwrap();
        drop(broker);
        let broker = start(&node, dir.path(), durability);
        let (mut client, _) = resume(&broker, "keeper");
        client.expect_idle().unwrap();
    }
}

// [MQTT-4.3.3-10]
#[test]
fn an_unfinished_qos_2_message_is_not_routed_again_after_a_restart() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = start(&node, dir.path(), Durability::Local);
    let (mut publisher, _) = resume(&broker, "pub");
    let (mut keeper, _) = resume(&broker, "keeper");
    assert_eq!(keeper.try_subscribe("t", 2).unwrap(), 2);
    drop(keeper);
    publisher.publish_raw(4, "t", 5, b"once").unwrap();
    assert_eq!(publisher.read_ack(5).unwrap().id, 5);
    drop((publisher, broker));
    let broker = start(&node, dir.path(), Durability::Local);
    let (mut publisher, present) = resume(&broker, "pub");
    assert!(present);
    publisher.publish_raw(4 | 8, "t", 5, b"once").unwrap();
    assert_eq!(publisher.read_ack(5).unwrap().id, 5);
    publisher.ack(6, 5).unwrap();
    assert_eq!(publisher.read_ack(7).unwrap().id, 5);
    let (mut keeper, _) = resume(&broker, "keeper");
    let publish = keeper.read_publish().unwrap();
    assert_eq!(publish.payload, b"once");
    keeper.ack(5, publish.id).unwrap();
    keeper.read_ack(6).unwrap();
    keeper.ack(7, publish.id).unwrap();
    keeper.expect_idle().unwrap();
}

#[test]
fn messages_beyond_the_memory_limit_are_spilled_and_delivered() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = TestBroker::in_dir(node.clone(), dir.path(), |config| {
        config.store = StoreConfig::default();
        config.limits.inbox_messages_max = 10;
    })
    .unwrap();
    let (mut client, _) = resume(&broker, "keeper");
    client.try_subscribe("t", 1).unwrap();
    drop(client);
    eventually("the client is gone", || broker.handle.metrics().clients.get() == 0);
    let mut publisher = client::v5(broker.address(), "pub");
    for id in 1..=200u16 {
        publisher.publish_raw(2, "t", id, &id.to_be_bytes()).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
    let (mut client, _) = resume(&broker, "keeper");
    for id in 1..=200u16 {
        let publish = client.read_publish().unwrap();
        assert_eq!(publish.payload, id.to_be_bytes());
        client.ack(4, publish.id).unwrap();
    }
    client.expect_idle().unwrap();
}

#[test]
fn a_clean_start_leaves_nothing_of_the_old_session_in_the_store() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = start(&node, dir.path(), Durability::Local);
    let (mut client, _) = resume(&broker, "c");
    client.try_subscribe("t", 1).unwrap();
    drop(client);
    let mut clean = client::v5(broker.address(), "c");
    clean.publish_raw(2, "t", 1, b"x").unwrap();
    assert_eq!(clean.read_ack(4).unwrap().code, 0x10);
    drop((clean, broker));
    let broker = start(&node, dir.path(), Durability::Local);
    assert_eq!(broker.handle.metrics().sessions.get(), 0);
    let (_, present) = resume(&broker, "c");
    assert!(!present);
}

#[test]
fn new_and_resumed_clients_can_subscribe_to_a_filter_restored_after_a_restart() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = start(&node, dir.path(), Durability::Local);
    for id in ["a", "b", "c"] {
        let (mut client, _) = resume(&broker, id);
        assert_eq!(client.try_subscribe("t", 1).unwrap(), 1);
    }
    drop(broker);
    let broker = start(&node, dir.path(), Durability::Local);
    // Connect several new clients, so that they land on workers both with and without a
    // subscription to this filter that was restored from the journal.
    let mut others: Vec<Client> =
        (0..4).map(|number| client::v5(broker.address(), &format!("new{number}"))).collect();
    for client in &mut others {
        assert_eq!(client.try_subscribe("t", 1).unwrap(), 1);
    }
    for id in ["a", "b", "c"] {
        let (mut client, present) = resume(&broker, id);
        assert!(present);
        assert_eq!(client.try_subscribe("t", 1).unwrap(), 1);
    }
}

/// Messages arrive faster than the client reads, so memory fills up and the session reads messages
/// back from disk right after moving them there.
#[test]
fn queued_message_read_back_right_after_moving_to_disk_is_not_lost() {
    let broker = TestBroker::with(|config| {
        config.workers = 1;
        config.store = StoreConfig::default();
        config.limits.inbox_messages_max = 2;
        config.limits.in_flight_max = 2;
    });
    let (mut keeper, _) = resume(&broker, "keeper");
    assert_eq!(keeper.try_subscribe("t", 1).unwrap(), 1);
    let mut publisher = client::v5(broker.address(), "pub");
    let (mut next, mut sent) = (0u32, 0u32);
    for _ in 0..400 {
        // Send all publishes in one write, so that the broker handles them in one tick.
        let mut burst = Vec::new();
        for _ in 0..8 {
            let id = u16::try_from(sent % 60_000 + 1).unwrap();
            let mut body = vec![0, 1, b't'];
            body.extend(id.to_be_bytes());
            body.push(0);
            body.extend(sent.to_be_bytes());
            burst.extend(framed(0x32, &body));
            sent += 1;
        }
        publisher.send(&burst).unwrap();
        // Acknowledge all but the last four, so that the in-memory queue drains at times.
        while next + 4 < sent {
            let publish = keeper.read_publish().unwrap();
            assert_eq!(publish.payload, next.to_be_bytes());
            keeper.ack(4, publish.id).unwrap();
            next += 1;
        }
        for _ in 0..8 {
            assert_eq!(publisher.read_ack(4).unwrap().code, 0);
        }
    }
    while next < sent {
        let publish = keeper.read_publish().unwrap();
        assert_eq!(publish.payload, next.to_be_bytes());
        keeper.ack(4, publish.id).unwrap();
        next += 1;
    }
    let lost = &broker.handle.metrics().dropped[spanmq_session::DropReason::Lost as usize];
    assert_eq!(lost.get(), 0);
}

/// Publishes to `topic` at QoS 1, and returns the PUBACK reason code.
fn publish(broker: &TestBroker, topic: &str, payload: &[u8]) -> u8 {
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(2, topic, 1, payload).unwrap();
    publisher.read_ack(4).unwrap().code
}

#[test]
fn sessions_and_queued_messages_survive_a_change_of_the_durability_setting() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let dir = &dir.path().join("sessions");
    let gone = |broker: &TestBroker| {
        eventually("the clients are gone", || broker.handle.metrics().clients.get() == 0);
    };
    let broker = start(&node, dir, Durability::Local);
    let (mut client, _) = resume(&broker, "keeper");
    client.try_subscribe("old", 1).unwrap();
    client.try_subscribe("both", 1).unwrap();
    drop(client);
    gone(&broker);
    let mut publisher = client::v5(broker.address(), "pub");
    for number in 0..2_000u16 {
        publisher.publish_raw(2, "old", 1, &number.to_be_bytes()).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
    drop(publisher);
    drop(broker);

    let broker = start(&node, dir, Durability::Memory);
    let journal = spanmq_segment::inspect(dir).unwrap();
    assert_eq!(journal.records, 0, "the old journal is emptied");
    let (mut client, present) = resume(&broker, "keeper");
    assert!(present);
    for number in 0..2_000u16 {
        let publish = client.read_publish().unwrap();
        assert_eq!(publish.payload, number.to_be_bytes());
        client.ack(4, publish.id).unwrap();
    }
    client.send(&unsubscribe(V5, 9, &[b"old"])).unwrap();
    client.read().unwrap();
    client.try_subscribe("new", 1).unwrap();
    drop(client);
    gone(&broker);
    drop(broker);

    let broker = start(&node, dir, Durability::Local);
    let codes = ["old", "both", "new"].map(|topic| publish(&broker, topic, topic.as_bytes()));
    assert_eq!(codes, [0x10, 0, 0], "`old` has no subscriber");
    drop(broker);
    let broker = start(&node, dir, Durability::Local);
    let (mut client, present) = resume(&broker, "keeper");
    assert!(present);
    let received = [client.read_publish().unwrap().payload, client.read_publish().unwrap().payload];
    assert_eq!(received, [b"both".to_vec(), b"new".to_vec()]);
    client.expect_idle().unwrap();
}

#[test]
fn start_in_memory_mode_fails_if_the_journal_is_too_large_to_load() {
    let (dir, node) = (tempfile::tempdir().unwrap(), OneNode::new());
    let broker = start(&node, dir.path(), Durability::Local);
    let (mut client, _) = resume(&broker, "keeper");
    client.try_subscribe("t", 1).unwrap();
    drop(client);
    eventually("the client is gone", || broker.handle.metrics().clients.get() == 0);
    assert_eq!(publish(&broker, "t", &[7; 1_000]), 0);
    drop(broker);
    let refused = TestBroker::in_dir(node.clone(), dir.path(), |config| {
        config.store = StoreConfig {
            durability: Durability::Memory,
            taken_out_max: Some(999),
            ..StoreConfig::default()
        };
    });
    let text = format!("{:?}", refused.err().unwrap());
    assert!(text.contains("TooLargeForMemory"), "{text}");
    let broker = start(&node, dir.path(), Durability::Local);
    let (mut client, _) = resume(&broker, "keeper");
    assert_eq!(client.read_publish().unwrap().payload, [7; 1_000], "the journal is intact");
}

#[test]
fn subscription_changes_reach_the_directory_although_their_first_proposal_fails() {
    let (node, dir) = (OneNode::new(), tempfile::tempdir().unwrap());
    let broker = start(&node, dir.path(), Durability::Local);
    // With an existing route, the subscription is the only thing to propose.
    let (mut first, _) = resume(&broker, "first");
    first.try_subscribe("t", 1).unwrap();
    eventually("the first subscription is stored", || node.subscriptions_of("first") == 1);
    let (mut second, _) = resume(&broker, "second");
    drop(node.stall(Step::Propose, || {
        second.try_subscribe("t", 1).unwrap();
    }));
    eventually("the second subscription is stored", || node.subscriptions_of("second") == 1);
    drop(node.stall(Step::Propose, || second.unsubscribe("t").unwrap()));
    eventually("the second subscription is removed", || node.subscriptions_of("second") == 0);
}

#[test]
fn reconnect_stores_the_subscription_changes_that_the_directory_missed() {
    let (node, dir) = (OneNode::new(), tempfile::tempdir().unwrap());
    let broker = start(&node, dir.path(), Durability::Local);
    let (mut first, _) = resume(&broker, "first");
    first.subscribe("t", 1).unwrap();
    let (mut second, _) = resume(&broker, "second");
    let _unanswered = node.stall(Step::Propose, || second.subscribe("t", 1).unwrap());
    let (mut second, _) = resume(&broker, "second");
    eventually("the subscription is stored", || node.subscriptions_of("second") == 1);
    let _unanswered = node.stall(Step::Propose, || second.unsubscribe("t").unwrap());
    let _second = resume(&broker, "second");
    eventually("the subscription is removed", || node.subscriptions_of("second") == 0);
}

#[test]
fn queue_of_an_ended_group_member_is_read_from_disk_for_another_member() {
    const COUNT: u16 = 1_300;
    let broker = TestBroker::with(|config| {
        config.store.durability = Durability::Local;
        config.limits.inbox_messages_max = 4;
    });
    let (mut stalled, _) = resume(&broker, "stalled");
    stalled.try_subscribe("$share/g/t", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    for id in 1..=COUNT {
        publisher.publish_raw(2, "t", id, &id.to_be_bytes()).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
    let (mut successor, _) = resume(&broker, "successor");
    successor.try_subscribe("$share/g/t", 1).unwrap();
    let _clean_start = client::v5(broker.address(), "stalled");
    let mut received = std::collections::BTreeSet::new();
    while received.len() < usize::from(COUNT) {
        let publish = successor.read_publish().unwrap();
        successor.ack(4, publish.id).unwrap();
        received.insert(publish.payload);
    }
}
