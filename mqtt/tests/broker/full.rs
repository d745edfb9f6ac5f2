//! The effects of a full session queue on publishers, on other subscribers and on the session
//! itself.

use spanmq_mqtt::config::BrokerConfig;
use spanmq_session::Overflow;

use crate::support::client::{Client, Connect};
use crate::support::{TestBroker, eventually};

fn small(config: &mut BrokerConfig) {
    config.limits.inbox_messages_max = 4;
}

/// Creates an offline persistent session that subscribes to `filter`.
fn leave(broker: &TestBroker, id: &str, filter: &str) {
    let mut client = Client::dial(broker.address(), true);
    client.connect(&Connect::resume(id, 3_600));
    client.subscribe(filter, 2);
    drop(client);
    eventually("the disconnect", || broker.handle.metrics().clients.get() == 0);
}

#[test]
fn full_offline_session_does_not_block_publishers() {
    let broker = TestBroker::with(small);
    leave(&broker, "away", "#");
    let mut here = Client::v3(broker.address(), "here");
    here.subscribe("t", 2);
    let mut publisher = Client::v3(broker.address(), "publisher");
    for number in 1..=20_u8 {
        let id = u16::from(number);
        let exactly_once = number % 2 == 0;
        publisher.publish(if exactly_once { 4 } else { 2 }, "t", id, &[number]);
        assert_eq!(publisher.read_kind(if exactly_once { 5 } else { 4 }).id(), id);
        if exactly_once {
            publisher.ack(6, id);
            publisher.read_kind(7);
        }
        let publish = here.read_publish();
        assert_eq!(publish.payload, [number]);
        here.ack(if exactly_once { 5 } else { 4 }, publish.id);
        if exactly_once {
            here.read_kind(6);
            here.ack(7, publish.id);
        }
    }
    here.assert_silent();
    let mut away = Client::dial(broker.address(), true);
    away.connect(&Connect::resume("away", 3_600));
    for number in 17..=20 {
        assert_eq!(away.read_publish().payload, [number], "the newest, in order");
    }
    away.assert_silent();
}

#[test]
fn refused_3_1_1_publisher_is_disconnected_and_can_reconnect() {
    let broker = TestBroker::with(|config| {
        small(config);
        config.limits.overflow = Overflow::DropNewest;
    });
    leave(&broker, "away", "#");
    let mut publisher = Client::v3(broker.address(), "publisher");
    for id in 1..=5 {
        publisher.publish(2, "t", id, b"x");
    }
    for id in 1..=4 {
        assert_eq!(publisher.read_kind(4).id(), id);
    }
    assert_eq!(publisher.closed(), None);
    let mut publisher = Client::v3(broker.address(), "publisher");
    publisher.assert_silent();
}

#[test]
fn oversized_retained_message_is_delivered_without_blocking_the_publisher() {
    let broker = TestBroker::with(|config| config.limits.retained_message_bytes_max = 1);
    let mut here = Client::v3(broker.address(), "here");
    here.subscribe("t", 1);
    let mut publisher = Client::v3(broker.address(), "publisher");
    publisher.publish(3, "t", 1, b"too long");
    assert_eq!(publisher.read_kind(4).id(), 1);
    assert_eq!(here.read_publish().payload, b"too long");
    let mut publisher = Client::v5(broker.address(), "publisher");
    publisher.publish(3, "t", 1, b"too long");
    assert_eq!(publisher.read_kind(4).code(), 0x97);
}

#[test]
fn full_offline_shared_group_does_not_block_publishers() {
    let broker = TestBroker::with(small);
    leave(&broker, "member", "$share/g/#");
    let mut publisher = Client::v3(broker.address(), "publisher");
    // So many that a delay of one second per message would exceed the test's timeout.
    for id in 1..=200 {
        publisher.publish(2, "t", id, b"x");
    }
    for id in 1..=200 {
        assert_eq!(publisher.read_kind(4).id(), id);
    }
}
