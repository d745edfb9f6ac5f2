//! The sessions of absent clients, when the node's memory ends.

use spanmq_mqtt::config::MemoryGauge;
use spanmq_queue::HolderKind;
use spanmq_queue::loss::{Ledger, Loss, LossReason};
use spanmq_test_client::Connect;
use spanmq_test_client::Version::V311;

use crate::support::{TestBroker, block_on, client, eventually};

/// A broker on which a session of MQTT 3.1.1 is overdue as soon as its client has left.
fn broker() -> (TestBroker, MemoryGauge) {
    let gauge = MemoryGauge::default();
    let broker = TestBroker::with(|config| {
        config.connections.memory_is_high = gauge.clone();
        config.limits.written.implied_session_s = Some(0);
    });
    (broker, gauge)
}

/// Leaves a session that subscribes to the topic with its own name.
fn leave(broker: &TestBroker, id: &str) {
    let mut client = client::dial(broker.address(), V311);
    client.handshake(&Connect { resume: true, ..client::clean(id) }).unwrap();
    assert_eq!(client.try_subscribe(id, 1).unwrap(), 1);
    drop(client);
    eventually("the client has left", || broker.handle.metrics().clients.get() == 0);
}

fn publish(broker: &TestBroker, topic: &str, count: usize, bytes: usize) {
    let mut publisher = client::v5(broker.address(), "publisher");
    (0..count).for_each(|_| assert_eq!(publisher.publish(topic, &vec![0; bytes], 1).unwrap(), 0));
    drop(publisher);
    eventually("the publisher has left", || broker.handle.metrics().clients.get() == 0);
}

/// The losses since the last call.
fn lost(broker: &TestBroker) -> Vec<Loss> {
    let mut ledger = Ledger::default();
    broker.handle.take_losses().into_iter().for_each(|tally| ledger.add(0, tally));
    ledger.take_last_lines()
}

fn loss(id: &str, reason: LossReason, messages: u64) -> Loss {
    Loss { holder: Some(HolderKind::Session.named(id)), reason, messages }
}

#[test]
fn queue_of_a_session_that_the_cluster_has_ended_is_lost_unless_it_was_replaced() {
    let (broker, _) = broker();
    for (id, later, reason) in [("a", 0, LossReason::SessionEnded), ("b", 1, LossReason::Discarded)]
    {
        leave(&broker, id);
        publish(&broker, id, 3, 1);
        let held = block_on(broker.home.held_sessions());
        let (id, epoch) = held.into_iter().find(|(it, _)| **it == *id).unwrap();
        block_on(broker.home.session_ended(id.clone(), epoch + later));
        assert_eq!(lost(&broker), [loss(&id, reason, 3)]);
    }
}

#[test]
fn sessions_that_use_up_the_memory_end_empty_ones_first_and_never_a_site() {
    let (broker, gauge) = broker();
    ["spanmq-site:a", "queued", "empty"].iter().for_each(|id| leave(&broker, id));
    publish(&broker, "queued", 2, 1);
    gauge.set_limit(10_000);
    assert!(!block_on(broker.handle.make_room()), "there is room");

    gauge.set_excess(1 << 20);
    block_on(broker.handle.make_room());
    eventually("the empty session has ended", || !broker.node.has_session("empty"));
    assert!(broker.node.has_session("queued") && lost(&broker).is_empty());
    (0..3).for_each(|_| _ = block_on(broker.handle.make_room()));
    assert_eq!(lost(&broker), [loss("queued", LossReason::SessionEnded, 2)]);
    assert_eq!(broker.handle.metrics().sessions_ended_early.get(), 2);
    assert!(broker.node.has_session("spanmq-site:a"));
}

#[test]
fn session_stays_if_its_queue_uses_up_the_memory() {
    let (broker, gauge) = broker();
    leave(&broker, "large");
    publish(&broker, "large", 10, 50_000);
    gauge.set_limit(1 << 20);
    gauge.set_excess(1 << 20);
    block_on(broker.handle.make_room());
    let metrics = broker.handle.metrics();
    assert_eq!(metrics.dropped[spanmq_session::DropReason::Evicted as usize].get(), 5);
    assert!(broker.node.has_session("large") && metrics.sessions_ended_early.get() == 0);
}
