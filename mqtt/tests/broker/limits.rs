//! Tests of the limits L1, L2, L4–L7 and L9 (docs/dev/rules.md) on one node.

use std::time::Duration;

use spanmq_test_client::Version::V5;
use spanmq_test_client::{Packet, Property, Received, framed, variable};

use crate::support::{TestBroker, client, eventually};

// L1 (packet size) [MQTT-3.1.2-24]
#[test]
fn oversized_packet_is_refused_as_soon_as_its_header_is_read() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.send(&[0x30, 0x80, 0x80, 0x80, 0x7f]).unwrap();
    assert_eq!(client.read_until_closed().unwrap(), Some(0x95));
    assert_eq!(broker.handle.metrics().closed_too_large.get(), 1);
    let mut client = client::v3(broker.address(), "c");
    client.send(&[0x30, 0x80, 0x80, 0x80, 0x7f]).unwrap();
    assert_eq!(client.read_until_closed().unwrap(), None);
}

#[test]
fn a_large_packet_within_the_limit_passes() {
    let broker = TestBroker::start();
    let mut subscriber = client::v5(broker.address(), "sub");
    subscriber.try_subscribe("t", 1).unwrap();
    let mut client = client::v5(broker.address(), "pub");
    let payload = vec![7; 1_000_000];
    client.publish_raw(2, "t", 1, &payload).unwrap();
    let publish = subscriber.read_publish().unwrap();
    assert_eq!(publish.payload.len(), payload.len());
    assert_eq!(client.read_ack(4).unwrap().code, 0);
}

// L2 (time allowed for CONNECT)
#[test]
fn connection_without_a_timely_connect_is_closed() {
    let broker = TestBroker::with(|config| {
        config.listeners[0].connect_timeout = Duration::from_millis(300);
    });
    let mut silent = client::dial(broker.address(), V5);
    let mut slow = client::dial(broker.address(), V5);
    slow.send(&[0x10]).unwrap();
    assert_eq!(silent.read_until_closed().unwrap(), None);
    assert_eq!(slow.read_until_closed().unwrap(), None);
    assert_eq!(broker.handle.metrics().closed_connect_timeout.get(), 2);
}

#[test]
fn disconnect_during_authentication_frees_the_connection() {
    let broker = TestBroker::start();
    let metrics = broker.handle.metrics();
    let mut quiet = client::dial(broker.address(), V5);
    quiet.send_connect(&client::clean("quiet").user("patient")).unwrap();
    // This client sends a PINGREQ after its CONNECT, to check that the broker notices a disconnect
    // even behind unread packets.
    let mut hasty = client::dial(broker.address(), V5);
    hasty.send_connect(&client::clean("hasty").user("patient")).unwrap();
    hasty.send(&[0xc0, 0]).unwrap();
    eventually("two pending logins", || metrics.connections_pending.get() == 2);
    drop((quiet, hasty));
    eventually("two disconnects", || metrics.connects_left.get() == 2);
    eventually("the cleanup", || metrics.connections.get() == 0);
    assert_eq!(metrics.connects_unavailable.get(), 0);
}

// L4 (number of connections)
#[test]
fn unauthenticated_connections_are_capped_without_affecting_connected_clients() {
    let broker = TestBroker::with(|config| config.connections.pending_max = 4);
    let mut inside = client::v5(broker.address(), "in");
    let flood: Vec<_> = (0..20).map(|_| client::dial(broker.address(), V5)).collect();
    eventually("refusals", || broker.handle.metrics().refused_pending.get() == 16);
    inside.expect_idle().unwrap();
    drop(flood);
    eventually("the cleanup", || broker.handle.metrics().connections_pending.get() == 0);
    client::v5(broker.address(), "later").expect_idle().unwrap();
}

// L5 (keep-alive) [MQTT-3.1.2-22] [MQTT-3.2.2-21]
#[test]
fn a_silent_client_is_dropped_after_one_and_a_half_keep_alives() {
    let broker = TestBroker::with(|config| config.listeners[0].keep_alive_max_s = 2);
    let mut client = client::dial(broker.address(), V5);
    let connack = client.handshake(&client::clean("c")).unwrap();
    assert_eq!(connack.property(0x13), Some(&Property::Two(0x13, 2)), "server keep alive");
    assert_eq!(client.read_until_closed().unwrap(), Some(0x8d));
    assert_eq!(broker.handle.metrics().closed_keep_alive.get(), 1);
}

// L6 (topics and subscriptions)
#[test]
fn topics_and_filters_above_their_limits_are_refused() {
    let broker = TestBroker::with(|config| {
        config.limits.topic_levels_max = 3;
        config.limits.filters_per_session_max = 2;
        config.limits.filters_per_subscribe_max = 4;
    });
    let mut client = client::v5(broker.address(), "c");
    assert_eq!(client.try_subscribe("a/b/c/d", 0).unwrap(), 0x97);
    assert_eq!(client.try_subscribe("a#", 0).unwrap(), 0x8f);
    client.send_subscribe(2, &[("a", 0), ("b", 1), ("c", 2)], &[]).unwrap();
    assert_eq!(client.read_suback().unwrap().codes, [0, 1, 0x97]);
    client.send_subscribe(3, &[("a", 0); 5], &[]).unwrap();
    assert_eq!(client.read_suback().unwrap().codes, [0x97; 5]);
    client.publish_raw(0, "a/b/c/d", 0, b"").unwrap();
    assert_eq!(client.read_until_closed().unwrap(), Some(0x90));
}

// Clients exceed the Receive Maximum like this after an outage, although [MQTT-3.3.4-7] forbids it.
#[test]
fn client_flushing_a_backlog_above_the_receive_maximum_loses_nothing() {
    let broker = TestBroker::start();
    let mut subscriber = client::v5(broker.address(), "sub");
    subscriber.try_subscribe("t", 1).unwrap();
    let mut client = client::v5(broker.address(), "c");
    // Send all packets in one write. Each body is: topic, packet ID, empty properties, payload.
    let publish = |id: u16| framed(0x32, &[b"\0\x01t", &id.to_be_bytes()[..], b"\0x"].concat());
    client.send(&(1..=900).flat_map(publish).collect::<Vec<u8>>()).unwrap();
    for id in 1..=900 {
        assert_eq!(client.read_ack(4).unwrap().id, id);
        let received = subscriber.read_publish().unwrap();
        subscriber.ack(4, received.id).unwrap();
    }
    client.expect_idle().unwrap();
}

// L7 (unacknowledged messages)
#[test]
fn client_with_too_many_unreleased_qos_2_ids_is_disconnected() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    for id in 1..=2_001 {
        client.publish_raw(4, "t", id, b"").unwrap();
    }
    assert_eq!(client.read_until_closed().unwrap(), Some(0x93));
}

#[test]
fn reusing_one_packet_id_never_exhausts_the_receive_maximum() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    for _ in 0..200 {
        client.publish_raw(4, "t", 1, b"").unwrap();
        client.read_ack(5).unwrap();
        client.ack(6, 1).unwrap();
        assert_eq!(client.read_ack(7).unwrap().code, 0);
    }
    client.ack(6, 77).unwrap();
    assert_eq!(client.read_ack(7).unwrap().code, 0x92, "an unknown id");
}

// [MQTT-3.3.4-9], for messages from the broker to the client.
#[test]
fn broker_respects_the_clients_receive_maximum() {
    let broker = TestBroker::start();
    let mut client = client::dial(broker.address(), V5);
    let connect = client::clean("c").property(Property::Two(0x21, 2));
    client.handshake(&connect).unwrap();
    client.try_subscribe("t", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    for n in 0..5u8 {
        publisher.publish_raw(2, "t", 1, &[n]).unwrap();
        publisher.read_ack(4).unwrap();
    }
    let (one, two) = (client.read_publish().unwrap(), client.read_publish().unwrap());
    client.expect_idle().unwrap();
    client.ack(4, two.id).unwrap();
    client.ack(4, one.id).unwrap();
    assert_eq!(
        (client.read_publish().unwrap().payload, client.read_publish().unwrap().payload),
        (vec![2], vec![3])
    );
    client.expect_idle().unwrap();
}

// L9 (unsent output)
#[test]
fn non_reading_subscriber_loses_messages_without_blocking_others() {
    let broker = TestBroker::start();
    let mut stalled = client::v5(broker.address(), "deaf");
    let mut good = client::v5(broker.address(), "good");
    stalled.try_subscribe("t", 0).unwrap();
    good.try_subscribe("t", 0).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    let payload = vec![0; 60_000];
    for _ in 0..1_000 {
        publisher.publish_raw(0, "t", 0, &payload).unwrap();
        assert_eq!(good.read_publish().unwrap().payload.len(), payload.len());
    }
    let dropped: u64 = broker.handle.metrics().dropped.iter().map(|counter| counter.get()).sum();
    assert!(dropped > 100, "only {dropped} were dropped");
    assert_eq!(broker.handle.metrics().clients.get(), 3);
}

// [MQTT-3.1.2-24] [MQTT-3.1.2-25]
#[test]
fn message_above_the_clients_packet_size_is_dropped_but_the_next_is_sent() {
    let broker = TestBroker::start();
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::clean("c").property(Property::Four(0x27, 100))).unwrap();
    client.try_subscribe("t", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(2, "t", 1, &[0; 200]).unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    publisher.publish_raw(2, "t", 2, b"small").unwrap();
    assert_eq!(client.read_publish().unwrap().payload, b"small");
}

// [MQTT-3.3.2-12] [MQTT-3.1.2-26]
#[test]
fn topic_aliases_work_in_both_directions() {
    let broker = TestBroker::start();
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::clean("c").property(Property::Two(0x22, 5))).unwrap();
    client.try_subscribe("some/topic", 0).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw_with(0, "some/topic", 0, &[Property::Two(0x23, 3)], b"1").unwrap();
    publisher.publish_raw_with(0, "", 0, &[Property::Two(0x23, 3)], b"2").unwrap();
    let first = client.read_publish().unwrap();
    assert_eq!(
        (first.topic.as_str(), &first.properties[..]),
        ("some/topic", &[Property::Two(0x23, 1)][..])
    );
    let second = client.read_publish().unwrap();
    assert_eq!((second.topic.as_str(), &second.payload[..]), ("", &b"2"[..]));
    assert_eq!(second.properties, [Property::Two(0x23, 1)]);
}

// [MQTT-3.3.2-5] [MQTT-3.3.2-6] [MQTT-3.3.2-15] [MQTT-3.3.2-18] [MQTT-3.3.4-3]
#[test]
fn publish_properties_are_forwarded_to_subscribers() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.send_subscribe(1, &[("t", 0)], &[Property::Variable(0x0b, 128)]).unwrap();
    client.read_suback().unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    let mut properties = vec![
        Property::Byte(0x01, 1),
        Property::Four(0x02, 60),
        Property::Text(0x03, "j".into()),
        Property::Text(0x08, "r".into()),
        Property::Binary(0x09, b"c".into()),
        Property::User("k".into(), "v".into()),
        Property::User("k".into(), "w".into()),
    ];
    publisher.publish_raw_with(0, "t", 0, &properties, b"x").unwrap();
    // Expect the subscription identifier too, which the broker puts before the user properties.
    properties.insert(5, Property::Variable(0x0b, 128));
    assert_eq!(client.read_publish().unwrap().properties, properties);
}

#[test]
fn bursts_of_hundreds_of_messages_are_delivered_without_loss() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("t", 0).unwrap();
    let mut publisher = client::v3(broker.address(), "pub");
    for _ in 0..20 {
        let mut burst = Vec::new();
        for _ in 0..500 {
            burst.push(0x30);
            variable(&mut burst, 67);
            burst.extend([0, 1, b't']);
            burst.extend([0; 64]);
        }
        publisher.send(&burst).unwrap();
        for _ in 0..500 {
            client.read_publish().unwrap();
        }
    }
}

// L8, docs/guarantees.md: if all members of a shared group are full, the publisher is slowed down.
#[test]
fn shared_subscription_with_all_queues_full_slows_publishers_and_loses_nothing() {
    let broker = TestBroker::with(|config| {
        config.limits.inbox_messages_max = 5;
        config.limits.in_flight_max = 5;
    });
    let mut members: Vec<_> = (0..2)
        .map(|n| {
            let mut client = client::v5(broker.address(), &format!("m{n}"));
            client.try_subscribe("$share/g/t", 1).unwrap();
            client
        })
        .collect();
    let mut publisher = client::v5(broker.address(), "pub");
    for id in 1..=30u16 {
        publisher.publish_raw(2, "t", id, &id.to_be_bytes()).unwrap();
    }
    let mut got = Vec::new();
    while got.len() < 30 {
        for client in &mut members {
            client.send(&[0xc0, 0]).unwrap();
            loop {
                let packet = client.read().unwrap();
                if packet == Packet::PingResp {
                    break;
                }
                let publish = Received::try_from(packet).unwrap();
                got.push(u16::from_be_bytes(publish.payload.try_into().unwrap()));
                client.ack(4, publish.id).unwrap();
            }
        }
    }
    got.sort_unstable();
    assert_eq!(got, (1..=30).collect::<Vec<u16>>());
    for id in 1..=30 {
        let puback = publisher.read_ack(4).unwrap();
        assert_eq!((puback.id, puback.code), (id, 0));
    }
}

// L9 (unsent output)
#[test]
fn output_limit_bounds_the_bytes_buffered_for_a_non_reading_client() {
    // 32 MiB in total, which is more than the kernel's socket buffers hold.
    const MESSAGES: u16 = 128;
    let sent_with = |output_bytes_max| {
        let broker = TestBroker::with(|config| {
            (config.workers, config.limits.output_bytes_max) = (1, output_bytes_max);
        });
        let mut subscriber = client::v5(broker.address(), "subscriber");
        subscriber.try_subscribe("t", 0).unwrap();
        let mut publisher = client::v5(broker.address(), "publisher");
        for id in 1..=MESSAGES {
            publisher.publish_raw(2, "t", id, &vec![0; 256 << 10]).unwrap();
            publisher.read_ack(4).unwrap();
        }
        publisher.expect_idle().unwrap();
        broker.handle.metrics().messages_sent.get()
    };
    assert!(sent_with(1 << 20) < u64::from(MESSAGES));
    assert_eq!(sent_with(256 << 20), u64::from(MESSAGES));
}
