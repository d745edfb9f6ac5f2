//! A gateway writes many messages at once, with changing topics, properties and sizes. Nothing of
//! one message may show in the next.

use spanmq_test_client::{Client, Property};

use crate::support::client::at_once;
use crate::support::{TestBroker, client};

/// Connects a publisher, and two subscribers of `filter`, so that one is on another worker.
fn gateway_and_subscribers(broker: &TestBroker, filter: &str) -> (Client, [Client; 2]) {
    let subscribers = ["s1", "s2"].map(|name| {
        let mut subscriber = client::v5(broker.address(), name);
        subscriber.try_subscribe(filter, 1).unwrap();
        subscriber
    });
    (client::v5(broker.address(), "gateway"), subscribers)
}

#[test]
fn each_message_of_one_write_keeps_its_own_properties() {
    let broker = TestBroker::with(|config| config.workers = 2);
    let (mut gateway, subscribers) = gateway_and_subscribers(&broker, "#");
    let user = |value: &str| Property::User("unit".into(), value.into());
    let correlation = |data: u8| Property::Binary(0x09, vec![data]);
    let sent = [
        vec![user("rpm")],
        vec![user("rpm")],
        vec![],
        vec![user("rpm")],
        vec![user("bar")],
        vec![user("bar"), user("bar")],
        vec![user("bar")],
        vec![correlation(1), user("bar")],
        vec![correlation(2), user("bar")],
    ];
    at_once(&mut gateway, |packets| {
        sent.iter().for_each(|it| packets.publish_raw_with(0, "t", 0, it, b"").unwrap());
    });
    for mut subscriber in subscribers {
        sent.iter().for_each(|it| assert_eq!(subscriber.read_publish().unwrap().properties, *it));
    }
}

#[test]
fn repeated_topic_alias_follows_its_topic_and_is_not_passed_to_subscribers() {
    let broker = TestBroker::with(|config| config.workers = 2);
    let (mut gateway, subscribers) = gateway_and_subscribers(&broker, "#");
    let kept = Property::Text(0x03, "text/plain".into());
    let properties = [kept.clone(), Property::Two(0x23, 1)];
    at_once(&mut gateway, |packets| {
        for topic in ["a", "", "b", ""] {
            packets.publish_raw_with(0, topic, 0, &properties, b"").unwrap();
        }
    });
    for mut subscriber in subscribers {
        for topic in ["a", "a", "b", "b"] {
            let got = subscriber.read_publish().unwrap();
            assert_eq!((&*got.topic, got.properties), (topic, vec![kept.clone()]));
        }
    }
}

#[test]
fn wildcards_select_the_right_topics_of_one_write() {
    let topics = ["farm", "farm/", "farm/pump", "farm/pump/rpm", "farmer/pump", "/farm", "$farm"];
    for (filter, wanted) in [
        ("farm/#", &["farm", "farm/", "farm/pump", "farm/pump/rpm"][..]),
        ("farm/+", &["farm/", "farm/pump"]),
        ("farm/+/#", &["farm/", "farm/pump", "farm/pump/rpm"]),
        ("+/pump/+", &["farm/pump/rpm"]),
        ("+/#", &topics[..6]),
    ] {
        let broker = TestBroker::with(|config| config.workers = 2);
        let (mut gateway, subscribers) = gateway_and_subscribers(&broker, filter);
        at_once(&mut gateway, |packets| {
            (1..).zip(topics).for_each(|(id, it)| packets.publish_raw(2, it, id, b"").unwrap());
        });
        (1..=7).for_each(|id| assert_eq!(gateway.read_ack(4).unwrap().id, id));
        for mut subscriber in subscribers {
            wanted.iter().for_each(|it| assert_eq!(subscriber.read_publish().unwrap().topic, *it));
            subscriber.expect_idle().unwrap();
        }
    }
}

/// The subscribers read only after everything is published, so that writes end within a payload.
#[test]
fn large_and_small_payloads_reach_a_late_reader_whole_and_in_order() {
    let broker = TestBroker::with(|config| config.workers = 2);
    let (mut gateway, subscribers) = gateway_and_subscribers(&broker, "#");
    let sizes = [16_384, 0, 16_383, 70_000, 70_000, 1, 300_000, 16_385].repeat(12);
    let payload =
        |number: u16, size| Vec::from_iter((0..size).map(|at| (at % 251) as u8 ^ number as u8));
    for (number, size) in (1..).zip(&sizes) {
        gateway.publish_raw(2, &format!("t/{number}"), number, &payload(number, *size)).unwrap();
    }
    (1..=96).for_each(|id| assert_eq!(gateway.read_ack(4).unwrap().id, id));
    for mut subscriber in subscribers {
        for (number, size) in (1..).zip(&sizes) {
            let got = subscriber.read_publish().unwrap();
            assert_eq!(got.topic, format!("t/{number}"));
            assert!(got.payload == payload(number, *size), "{number}");
        }
    }
}
