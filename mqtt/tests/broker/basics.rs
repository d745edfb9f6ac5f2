//! Connect, subscribe and publish at each QoS, in MQTT 3.1.1 and 5.0.

use spanmq_test_client::Version::V5;
use spanmq_test_client::{Client, Packet, Received, unsubscribe};

use crate::support;
use crate::support::{TestBroker, client};

// [MQTT-3.2.0-1] [MQTT-4.3.1-1]
#[test]
fn a_qos_0_message_reaches_its_subscriber_in_mqtt_3_and_5() {
    let broker = TestBroker::start();
    let mut v5 = client::v5(broker.address(), "sub5");
    let mut v3 = client::v3(broker.address(), "sub3");
    assert_eq!(v5.try_subscribe("a/+", 0).unwrap(), 0);
    assert_eq!(v3.try_subscribe("a/b", 0).unwrap(), 0);
    let mut publisher = client::v3(broker.address(), "pub");
    publisher.publish_raw(0, "a/b", 0, b"hello").unwrap();
    for client in [&mut v5, &mut v3] {
        let publish = client.read_publish().unwrap();
        assert_eq!((publish.topic.as_str(), &publish.payload[..]), ("a/b", &b"hello"[..]));
        assert_eq!((publish.qos, publish.retain), (0, false));
    }
}

// [MQTT-4.3.2-4] [MQTT-3.8.4-8]
#[test]
fn qos_1_is_acknowledged_and_delivered_at_the_subscription_qos() {
    let broker = TestBroker::start();
    let mut one = client::v5(broker.address(), "one");
    let mut zero = client::v5(broker.address(), "zero");
    assert_eq!(one.try_subscribe("t", 1).unwrap(), 1);
    assert_eq!(zero.try_subscribe("t", 0).unwrap(), 0);
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(2, "t", 7, b"x").unwrap();
    let puback = publisher.read_ack(4).unwrap();
    assert_eq!((puback.id, puback.code), (7, 0));
    assert_eq!(zero.read_publish().unwrap().qos, 0);
    let publish = one.read_publish().unwrap();
    assert_eq!(publish.qos, 1);
    one.ack(4, publish.id).unwrap();
    publisher.publish_raw(2, "nobody", 8, b"x").unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().code, 0x10, "no matching subscribers");
}

// [MQTT-4.3.3-8] [MQTT-4.3.3-10] [MQTT-4.3.3-11]
#[test]
fn qos_2_message_is_delivered_exactly_once_end_to_end() {
    let broker = TestBroker::start();
    let mut subscriber = client::v5(broker.address(), "sub");
    assert_eq!(subscriber.try_subscribe("t", 2).unwrap(), 2);
    let mut publisher = client::v3(broker.address(), "pub");
    publisher.publish_raw(4, "t", 9, b"x").unwrap();
    assert_eq!(publisher.read_ack(5).unwrap().id, 9);
    publisher.publish_raw(4 | 8, "t", 9, b"x").unwrap();
    assert_eq!(publisher.read_ack(5).unwrap().id, 9, "a duplicate is acknowledged, not routed");
    publisher.ack(6, 9).unwrap();
    assert_eq!(publisher.read_ack(7).unwrap().id, 9);
    let publish = subscriber.read_publish().unwrap();
    assert_eq!(publish.qos, 2);
    subscriber.ack(5, publish.id).unwrap();
    assert_eq!(subscriber.read_ack(6).unwrap().id, publish.id);
    subscriber.ack(7, publish.id).unwrap();
    subscriber.expect_idle().unwrap();
}

// [MQTT-4.6.0-2]
#[test]
fn acknowledgements_come_in_the_order_of_the_publishes() {
    let broker = TestBroker::start();
    let mut subscriber = client::v5(broker.address(), "sub");
    subscriber.try_subscribe("#", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    for id in 1..=30 {
        // Retain every third message: only those wait for a replicated write, so the broker
        // finishes the publishes out of order.
        let retain = u8::from(id % 3 == 0);
        publisher.publish_raw(2 | retain, &format!("t/{id}"), id, b"x").unwrap();
    }
    for id in 1..=30 {
        assert_eq!(publisher.read_ack(4).unwrap().id, id);
    }
}

// [MQTT-3.10.4-4]
#[test]
fn no_message_is_delivered_after_unsuback() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("t", 0).unwrap();
    // The second UNSUBSCRIBE finds no subscription, so its reason code is 0x11.
    for code in [0, 0x11] {
        client.send(&unsubscribe(V5, 9, &[b"t"])).unwrap();
        let unsuback = client.read().unwrap();
        assert!(
            matches!(&unsuback, Packet::UnsubAck { codes, .. } if *codes == [code]),
            "{unsuback:?}"
        );
    }
    client.publish_raw(0, "t", 0, b"x").unwrap();
    client.expect_idle().unwrap();
}

// [MQTT-3.1.4-3]
#[test]
fn a_second_connection_takes_the_session_over() {
    let broker = TestBroker::start();
    for _ in 0..4 {
        let mut first = client::v5(broker.address(), "same");
        let _second = client::v5(broker.address(), "same");
        assert_eq!(first.read_until_closed().unwrap(), Some(0x8e));
    }
}

// [MQTT-3.2.2-2] [MQTT-3.1.2-5] [MQTT-4.4.0-1]
#[test]
fn resumed_session_receives_missed_messages_on_any_worker() {
    let broker = TestBroker::start();
    let mut publisher = client::v5(broker.address(), "pub");
    for round in 0..4u8 {
        let mut client = client::dial(broker.address(), V5);
        let connack = client.handshake(&client::resume("keeper", 300)).unwrap();
        assert_eq!(connack.session_present, round > 0, "session present");
        if round == 0 {
            assert_eq!(client.try_subscribe("t", 1).unwrap(), 1);
        } else {
            let publish = client.read_publish().unwrap();
            assert_eq!(publish.payload, [round - 1]);
            client.ack(4, publish.id).unwrap();
        }
        client.expect_idle().unwrap();
        drop(client);
        support::eventually("the connection's end", || broker.handle.metrics().clients.get() == 1);
        publisher.publish_raw(2, "t", 1, &[round]).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
}

// [MQTT-3.3.1-5] [MQTT-3.3.1-8]
#[test]
fn retained_message_is_sent_to_a_later_subscriber() {
    let broker = TestBroker::start();
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(3, "r/a", 1, b"kept").unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().id, 1);
    let mut client = client::v5(broker.address(), "sub");
    client.try_subscribe("r/#", 1).unwrap();
    let publish = client.read_publish().unwrap();
    assert_eq!((publish.retain, &publish.payload[..]), (true, &b"kept"[..]));
    client.ack(4, publish.id).unwrap();
    publisher.publish_raw(3, "r/a", 2, b"").unwrap();
    publisher.read_ack(4).unwrap();
    let cleared = client.read_publish().unwrap();
    assert!(!cleared.retain && cleared.payload.is_empty());
    let mut late = client::v3(broker.address(), "late");
    late.try_subscribe("r/#", 1).unwrap();
    late.expect_idle().unwrap();
}

#[test]
fn a_shared_subscription_gives_each_message_to_one_member() {
    let broker = TestBroker::start();
    let mut members: Vec<_> = (0..4)
        .map(|n| {
            let mut client = client::v5(broker.address(), &format!("m{n}"));
            assert_eq!(client.try_subscribe("$share/g/t", 0).unwrap(), 0);
            client
        })
        .collect();
    let mut publisher = client::v5(broker.address(), "pub");
    for n in 0..40u8 {
        publisher.publish_raw(2, "t", u16::from(n) + 1, &[n]).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
    let mut got = Vec::new();
    for client in &mut members {
        client.send(&[0xc0, 0]).unwrap();
        loop {
            let packet = client.read().unwrap();
            if packet == Packet::PingResp {
                break;
            }
            got.extend(Received::try_from(packet).unwrap().payload);
        }
    }
    got.sort_unstable();
    assert_eq!(got, (0..40).collect::<Vec<u8>>());
}

// MQTT 5.0 §4.8.2
#[test]
fn unacknowledged_shared_message_is_redelivered_to_another_member() {
    let broker = TestBroker::with(|config| config.workers = 1);
    let mut lazy = client::v5(broker.address(), "lazy");
    lazy.try_subscribe("$share/g/t", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(2, "t", 1, b"work").unwrap();
    publisher.read_ack(4).unwrap();
    assert_eq!(lazy.read_publish().unwrap().payload, b"work");
    let mut other = client::v5(broker.address(), "other");
    other.try_subscribe("$share/g/t", 1).unwrap();
    drop(lazy);
    assert_eq!(other.read_publish().unwrap().payload, b"work");
}

// Subscriber and publisher are on different workers. Instead of waiting for the SUBACK, the
// subscriber pings twice, which proves only that the tick that read its SUBSCRIBE has ended.
#[test]
fn subscription_is_visible_to_all_workers_after_one_tick() {
    let broker = TestBroker::start();
    let mut subscriber = client::v5(broker.address(), "sub");
    let mut publisher = client::v5(broker.address(), "pub");
    let ping = |client: &mut Client| {
        client.send(&[0xc0, 0]).unwrap();
        // Skip the SUBACK, which may arrive before or after the PINGRESP.
        while client.read().unwrap() != Packet::PingResp {}
    };
    for round in 0..200 {
        let topic = format!("t/{round}");
        subscriber.send_subscribe(1, &[(&topic, 0)], &[]).unwrap();
        ping(&mut subscriber);
        ping(&mut subscriber);
        publisher.publish_raw(2, &topic, 1, b"x").unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0, "round {round}: no subscriber found");
    }
}

#[test]
fn subscriber_gets_retained_messages_even_while_the_raft_state_is_being_updated() {
    let broker = TestBroker::start();
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(3, "kept", 1, b"x").unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().code, 0x10, "no subscribers yet");
    broker.node.changing.store(true, std::sync::atomic::Ordering::SeqCst);
    let mut late = client::v5(broker.address(), "late");
    late.try_subscribe("kept", 0).unwrap();
    assert_eq!(late.read_publish().unwrap().payload, b"x");
    assert!(!broker.node.changing.load(std::sync::atomic::Ordering::SeqCst));
}
