//! The effects of a full session queue on publishers, on other subscribers and on the session
//! itself.

use spanmq_mqtt::config::BrokerConfig;
use spanmq_session::{Elastic, Overflow};
use spanmq_test_client::Property;
use spanmq_test_client::Version::V5;

use crate::support::{TestBroker, client, eventually};

fn small(config: &mut BrokerConfig) {
    config.limits.inbox_messages_max = 4;
}

/// Creates an offline persistent session that subscribes to `filter`.
fn leave(broker: &TestBroker, id: &str, filter: &str) {
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::resume(id, 3_600)).unwrap();
    client.try_subscribe(filter, 2).unwrap();
    drop(client);
    eventually("the disconnect", || broker.handle.metrics().clients.get() == 0);
}

#[test]
fn offline_session_with_a_full_inbox_does_not_block_publishers() {
    let broker = TestBroker::with(small);
    leave(&broker, "away", "#");
    let mut here = client::v3(broker.address(), "here");
    here.try_subscribe("t", 2).unwrap();
    let mut publisher = client::v3(broker.address(), "publisher");
    for number in 1..=20_u8 {
        let id = u16::from(number);
        let exactly_once = number % 2 == 0;
        publisher.publish_raw(if exactly_once { 4 } else { 2 }, "t", id, &[number]).unwrap();
        assert_eq!(publisher.read_ack(if exactly_once { 5 } else { 4 }).unwrap().id, id);
        if exactly_once {
            publisher.ack(6, id).unwrap();
            publisher.read_ack(7).unwrap();
        }
        let publish = here.read_publish().unwrap();
        assert_eq!(publish.payload, [number]);
        here.ack(if exactly_once { 5 } else { 4 }, publish.id).unwrap();
        if exactly_once {
            here.read_ack(6).unwrap();
            here.ack(7, publish.id).unwrap();
        }
    }
    here.expect_idle().unwrap();
    let mut away = client::dial(broker.address(), V5);
    away.handshake(&client::resume("away", 3_600)).unwrap();
    for number in 17..=20 {
        assert_eq!(away.read_publish().unwrap().payload, [number], "the newest, in order");
    }
    away.expect_idle().unwrap();
}

#[test]
fn v3_publisher_refused_by_a_full_inbox_is_disconnected_and_can_reconnect() {
    let broker = TestBroker::with(|config| {
        small(config);
        config.limits.overflow = Overflow::DropNewest;
    });
    leave(&broker, "away", "#");
    let mut publisher = client::v3(broker.address(), "publisher");
    for id in 1..=5 {
        publisher.publish_raw(2, "t", id, b"x").unwrap();
    }
    for id in 1..=4 {
        assert_eq!(publisher.read_ack(4).unwrap().id, id);
    }
    assert_eq!(publisher.read_until_closed().unwrap(), None);
    let mut publisher = client::v3(broker.address(), "publisher");
    publisher.expect_idle().unwrap();
}

#[test]
fn oversized_retained_message_is_delivered_without_blocking_the_publisher() {
    let broker = TestBroker::with(|config| config.limits.retained_message_bytes_max = 1);
    let mut here = client::v3(broker.address(), "here");
    here.try_subscribe("t", 1).unwrap();
    let mut publisher = client::v3(broker.address(), "publisher");
    publisher.publish_raw(3, "t", 1, b"too long").unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().id, 1);
    assert_eq!(here.read_publish().unwrap().payload, b"too long");
    let mut publisher = client::v5(broker.address(), "publisher");
    publisher.publish_raw(3, "t", 1, b"too long").unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().code, 0x97);
}

#[test]
fn offline_shared_group_with_full_inboxes_does_not_block_publishers() {
    let broker = TestBroker::with(small);
    leave(&broker, "member", "$share/g/#");
    let mut publisher = client::v3(broker.address(), "publisher");
    // Send enough messages that a delay of one second each would exceed the test's timeout.
    for id in 1..=200 {
        publisher.publish_raw(2, "t", id, b"x").unwrap();
    }
    for id in 1..=200 {
        assert_eq!(publisher.read_ack(4).unwrap().id, id);
    }
}

#[test]
fn group_takes_messages_beyond_its_base_size_after_waiting_for_a_clean_member_in_vain() {
    let broker = TestBroker::with(|config| {
        small(config);
        config.limits.inbox_elastic = Elastic { messages: true, bytes: true };
        // With so little room, publishers wait for a member before its queue grows.
        config.store.space.ledger().measure_memory(0, 4 << 20, 4 << 20);
    });
    let mut member = client::dial(broker.address(), V5);
    member.handshake(&client::clean("member").property(Property::Two(0x21, 1))).unwrap();
    member.try_subscribe("$share/g/t", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "publisher");
    for number in 1..=50_u8 {
        publisher.publish_raw(2, "t", u16::from(number), &[number]).unwrap();
        let ack = publisher.read_ack(4).unwrap();
        assert_eq!((ack.id, ack.code), (u16::from(number), 0));
    }
    for number in 1..=50_u8 {
        let message = member.read_publish().unwrap();
        assert_eq!(message.payload, [number]);
        member.ack(4, message.id).unwrap();
    }
}
