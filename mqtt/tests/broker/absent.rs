//! The sessions of absent clients, when the node's memory ends.

use spanmq_mqtt::config::MemoryGauge;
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

#[test]
fn sessions_that_use_up_the_memory_end_empty_ones_first_and_never_a_site() {
    let (broker, gauge) = broker();
    ["spanmq-site:a", "queued", "empty"].iter().for_each(|id| leave(&broker, id));
    publish(&broker, "queued", 2, 1);
    gauge.set_limit(10_000);
    assert!(!block_on(broker.handle.make_room()), "there is room");

    gauge.set_nearly_high(true);
    block_on(broker.handle.make_room());
    eventually("the empty session has ended", || !broker.node.has_session("empty"));
    assert!(broker.node.has_session("queued") && broker.handle.lost_queues().is_empty());
    (0..3).for_each(|_| _ = block_on(broker.handle.make_room()));
    let [lost] = &broker.handle.lost_queues()[..] else { panic!("one queue is lost") };
    assert_eq!((&*lost.client_id, lost.messages, lost.was_early), ("queued", 2, true));
    assert_eq!(broker.handle.metrics().sessions_ended_early.get(), 2);
    assert!(broker.node.has_session("spanmq-site:a"));
}

#[test]
fn session_stays_if_its_queue_uses_up_the_memory() {
    let (broker, gauge) = broker();
    leave(&broker, "large");
    publish(&broker, "large", 10, 50_000);
    gauge.set_limit(1 << 20);
    gauge.set_nearly_high(true);
    block_on(broker.handle.make_room());
    let metrics = broker.handle.metrics();
    assert_eq!(metrics.dropped[spanmq_session::DropReason::Evicted as usize].get(), 5);
    assert!(broker.node.has_session("large") && metrics.sessions_ended_early.get() == 0);
}
