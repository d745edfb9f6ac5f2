//! MQTT features that an operator can restrict, and how CONNACK announces this (MQTT 5.0 §3.2.2.3).

use std::time::Duration;

use spanmq_mqtt::config::{BrokerConfig, DenyAction};
use spanmq_mqtt::rules::ClientRules;
use spanmq_session::{Overflow, QoS};
use spanmq_test_client::Version::{V5, V311};
use spanmq_test_client::{ConnAck, Connect, Property, Received, SubAck, binary};
use spanmq_topic::Charset;

use crate::support::{TestBroker, client, eventually};

fn broker(change: impl FnOnce(&mut ClientRules)) -> TestBroker {
    TestBroker::with(|config| change(&mut config.rules))
}

fn connack(broker: &TestBroker, connect: &Connect) -> ConnAck {
    client::dial(broker.address(), V5).handshake(connect).unwrap()
}

// [MQTT-3.2.2-9] [MQTT-3.2.2-10] [MQTT-3.2.2-12]
#[test]
fn maximum_qos_is_announced_granted_and_enforced() {
    let broker = broker(|rules| rules.qos_max = QoS::AtLeastOnce);
    let hello = connack(&broker, &client::clean("a"));
    assert_eq!(hello.property(0x24), Some(&Property::Byte(0x24, 1)));
    let will = connack(&broker, &client::clean("w").will("t", b"", 2, false));
    assert_eq!(will.code, 0x9B);
    let mut client = client::v5(broker.address(), "c");
    assert_eq!(client.try_subscribe("t", 2).unwrap(), 1);
    client.publish_raw(2, "t", 1, b"fine").unwrap();
    client.publish_raw(4, "t", 2, b"too much").unwrap();
    assert_eq!(client.read_until_closed().unwrap(), Some(0x9B));
    let mut old = client::v3(broker.address(), "old");
    assert_eq!(old.try_subscribe("t", 2).unwrap(), 1);
    old.publish_raw(4, "t", 2, b"too much").unwrap();
    assert_eq!(old.read_until_closed().unwrap(), None);
}

// [MQTT-3.2.2-13] [MQTT-3.2.2-14]
#[test]
fn retained_publish_disconnects_when_retain_is_disabled() {
    let broker = broker(|rules| rules.retain = false);
    let hello = connack(&broker, &client::clean("a"));
    assert_eq!(hello.property(0x25), Some(&Property::Byte(0x25, 0)));
    let will = connack(&broker, &client::clean("w").will("t", b"", 0, true));
    assert_eq!(will.code, 0x9A);
    let mut client = client::v5(broker.address(), "c");
    client.publish_raw(1, "t", 0, b"keep me").unwrap();
    assert_eq!(client.read_until_closed().unwrap(), Some(0x9A));
}

#[test]
fn disabled_wildcard_and_shared_filters_are_refused_individually() {
    let broker = broker(|rules| (rules.wildcards, rules.shared) = (false, false));
    let hello = connack(&broker, &client::clean("a"));
    for id in [0x28, 0x2a] {
        assert_eq!(hello.property(id), Some(&Property::Byte(id, 0)));
    }
    let mut client = client::v5(broker.address(), "c");
    client.send_subscribe(7, &[("a/+", 0), ("a/b", 0), ("$share/g/a", 0), ("#", 0)], &[]).unwrap();
    let codes = vec![0xA2, 0, 0x9E, 0xA2];
    assert_eq!(client.read_suback().unwrap(), SubAck { id: 7, codes, properties: vec![] });
    client.publish_raw(0, "a/b", 0, b"x").unwrap();
    assert_eq!(client.read_publish().unwrap().payload, b"x");
    let mut old = client::v3(broker.address(), "old");
    assert_eq!(old.try_subscribe("a/+", 0).unwrap(), 0x80);
}

#[test]
fn default_connack_announces_no_restrictions() {
    let broker = TestBroker::start();
    let hello = connack(&broker, &client::clean("a"));
    for id in [0x24, 0x25, 0x28, 0x29, 0x2a, 0x1a] {
        assert_eq!(hello.property(id), None, "{id:#x}");
    }
}

#[test]
fn a_client_id_above_the_limit_is_refused_in_both_versions() {
    let broker = broker(|rules| rules.client_id_bytes_max = 23);
    let long = "x".repeat(24);
    assert_eq!(connack(&broker, &client::clean(&long)).code, 0x85);
    let mut old = client::dial(broker.address(), V311);
    assert_eq!(old.handshake(&client::clean(&long)).unwrap().outcome(), (false, 2));
    client::v5(broker.address(), &"x".repeat(23));
}

#[test]
fn response_information_is_sent_only_on_request() {
    let broker = broker(|rules| rules.response_information = Some("replies/".into()));
    let asks = client::clean("asks").property(Property::Byte(0x19, 1));
    let hello = connack(&broker, &asks);
    assert_eq!(hello.property(0x1a), Some(&Property::Text(0x1a, "replies/".into())));
    assert_eq!(connack(&broker, &client::clean("silent")).property(0x1a), None);
}

#[test]
fn disabling_echo_suppresses_a_3_1_1_clients_own_messages() {
    let broker = broker(|rules| rules.echo_v3 = false);
    let mut old = client::v3(broker.address(), "old");
    let mut other = client::v3(broker.address(), "other");
    let mut new = client::v5(broker.address(), "new");
    for client in [&mut old, &mut other, &mut new] {
        client.try_subscribe("t", 0).unwrap();
    }
    old.publish_raw(0, "t", 0, b"mine").unwrap();
    assert_eq!(other.read_publish().unwrap().payload, b"mine");
    assert_eq!(new.read_publish().unwrap().payload, b"mine");
    old.expect_idle().unwrap();
    new.publish_raw(0, "t", 0, b"echo").unwrap();
    assert_eq!(new.read_publish().unwrap().payload, b"echo");
}

#[test]
fn message_without_expiry_gets_the_configured_default() {
    let broker = broker(|rules| rules.message_expiry_s = Some(600));
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("t", 0).unwrap();
    client.publish_raw(0, "t", 0, b"plain").unwrap();
    assert_eq!(client.read_publish().unwrap().properties, [Property::Four(0x02, 600)]);
    client.publish_raw_with(0, "t", 0, &[Property::Four(0x02, 3_600)], b"own").unwrap();
    assert_eq!(client.read_publish().unwrap().properties, [Property::Four(0x02, 3_600)]);
}

#[test]
fn mqtt_3_1_1_session_expires_after_the_configured_interval() {
    let broker = broker(|rules| rules.session_expiry_v3_s = 1);
    let stays = || Connect { resume: true, ..client::clean("old") };
    let mut old = client::dial(broker.address(), V311);
    assert_eq!(old.handshake(&stays()).unwrap().outcome(), (false, 0));
    drop(old);
    let mut old = client::dial(broker.address(), V311);
    assert_eq!(old.handshake(&stays()).unwrap().outcome(), (true, 0), "still there");
    drop(old);
    eventually("the end of the session", || broker.handle.metrics().sessions.get() == 0);
    let mut old = client::dial(broker.address(), V311);
    assert_eq!(old.handshake(&stays()).unwrap().outcome(), (false, 0));
}

#[test]
fn idle_timeout_is_the_keep_alive_times_the_configured_factor() {
    let broker = broker(|rules| rules.keep_alive_factor = 6.0);
    let dial = |id: &str, keep_alive_s| {
        let mut client = client::dial(broker.address(), V5);
        client.handshake(&Connect { keep_alive_s, ..client::clean(id) }).unwrap();
        client
    };
    // Take the start time before connecting, because the broker's keep-alive timer starts at
    // CONNECT.
    let begun = std::time::Instant::now();
    let mut patient = dial("patient", 1);
    assert_eq!(patient.read_until_closed().unwrap(), Some(0x8D));
    assert!(begun.elapsed() >= Duration::from_secs(6), "{:?}", begun.elapsed());
}

fn retained(broker: &TestBroker, topic: &str) -> Option<Vec<u8>> {
    let mut client = client::v5(broker.address(), "reader");
    client.try_subscribe(topic, 0).unwrap();
    client.send(&[0xc0, 0]).unwrap();
    Received::try_from(client.read().unwrap()).ok().map(|publish| publish.payload)
}

fn publish_retained(broker: &TestBroker, payload: &[u8]) {
    let mut client = client::v5(broker.address(), "writer");
    client.publish_raw(3, "kept", 1, payload).unwrap();
    client.read_ack(4).unwrap();
}

#[test]
fn retained_publish_is_delivered_but_not_stored_when_the_retainer_is_disabled() {
    let broker = broker(|rules| rules.retainer.keeps = false);
    let mut live = client::v5(broker.address(), "live");
    live.try_subscribe("kept", 0).unwrap();
    publish_retained(&broker, b"1");
    assert_eq!(live.read_publish().unwrap().payload, b"1");
    assert_eq!(retained(&broker, "kept"), None);
}

#[test]
fn retained_message_without_expiry_gets_the_configured_default() {
    let broker = broker(|rules| rules.retainer.expiry_s = Some(1));
    publish_retained(&broker, b"1");
    assert_eq!(retained(&broker, "kept").as_deref(), Some(&b"1"[..]));
    eventually("expiry", || retained(&broker, "kept").is_none());
}

#[test]
fn retained_deletion_can_be_hidden_from_subscribers() {
    for hides in [false, true] {
        let broker = broker(|rules| rules.retainer.hides_clearing = hides);
        publish_retained(&broker, b"1");
        let mut live = client::v5(broker.address(), "live");
        live.try_subscribe("kept", 0).unwrap();
        assert_eq!(live.read_publish().unwrap().payload, b"1");
        publish_retained(&broker, b"");
        if !hides {
            assert_eq!(live.read_publish().unwrap().payload, b"");
        }
        live.expect_idle().unwrap();
        assert_eq!(retained(&broker, "kept"), None);
    }
}

fn few_unreleased(config: &mut BrokerConfig) {
    config.limits.awaiting_release_max = 2;
    config.limits.awaiting_release_time = Duration::from_secs(2);
}

#[test]
fn unreleased_qos_2_ids_are_limited_in_number_and_time() {
    let broker = TestBroker::with(few_unreleased);
    let mut client = client::v5(broker.address(), "c");
    for id in 1..=2 {
        client.publish_raw(4, "t", id, b"x").unwrap();
        assert_eq!(client.read_ack(5).unwrap().code, 0x10);
    }
    client.publish_raw(4, "t", 3, b"x").unwrap();
    let refused = client.read_ack(5).unwrap();
    assert_eq!((refused.id, refused.code), (3, 0x97));
    client.publish_raw(2, "t", 4, b"QoS 1 is not concerned").unwrap();
    assert_eq!(client.read_ack(4).unwrap().code, 0x10);
    eventually("the expiry of the packet IDs", || {
        client.publish_raw(4, "t", 3, b"x").unwrap();
        client.read_ack(5).unwrap().code == 0x10
    });
    let mut old = client::v3(broker.address(), "old");
    for id in 1..=3 {
        old.publish_raw(4, "t", id, b"x").unwrap();
    }
    assert_eq!(old.read_until_closed().unwrap(), None);
}

#[test]
fn full_session_queue_drops_newest_or_oldest_as_configured() {
    for (overflow, code, first) in [(Overflow::DropNewest, 0x97, 0), (Overflow::DropOldest, 0, 2)] {
        let broker = TestBroker::with(|config| {
            config.limits.overflow = overflow;
            config.limits.inbox_messages_max = 4;
        });
        let away = client::resume("away", 60);
        let mut client = client::dial(broker.address(), V5);
        client.handshake(&away).unwrap();
        client.try_subscribe("t", 1).unwrap();
        drop(client);
        eventually("the disconnect", || broker.handle.metrics().clients.get() == 0);
        let mut publisher = client::v5(broker.address(), "publisher");
        for number in 0..6 {
            publisher.publish_raw(2, "t", u16::from(number) + 1, &[number]).unwrap();
            let answer = publisher.read_ack(4).unwrap().code;
            assert_eq!(answer, if number < 4 { 0 } else { code }, "{overflow:?} {number}");
        }
        let mut client = client::dial(broker.address(), V5);
        client.handshake(&away).unwrap();
        for number in first..first + 4 {
            assert_eq!(client.read_publish().unwrap().payload, [number], "{overflow:?}");
        }
        client.expect_idle().unwrap();
    }
}

/// Link clients are exempt from the configured maximum QoS, because the link protocol needs QoS 1.
#[test]
fn link_clients_are_exempt_from_the_maximum_qos() {
    let broker = broker(|rules| rules.qos_max = QoS::AtMostOnce);
    let mut link = client::dial(broker.address(), V5);
    link.handshake(&client::clean("link").user("link")).unwrap();
    let mut body = Vec::new();
    binary(&mut body, b"$LINK/cluster/route/peer/actor");
    body.extend([0, 1, 0, b'x']);
    link.send_packet(0x32, &body).unwrap();
    assert_eq!(link.read_ack(4).unwrap().id, 1);
}

#[test]
fn resent_qos_2_publish_is_not_repeated_for_a_subscriber_that_has_moved_to_another_worker() {
    let broker = TestBroker::with(|config| {
        config.limits.overflow = Overflow::DropNewest;
        config.limits.inbox_messages_max = 1;
    });
    let resume = |name, version| {
        let mut client = client::dial(broker.address(), version);
        client.handshake(&client::resume(name, 60)).unwrap();
        client
    };
    resume("full", V5).try_subscribe("t", 2).unwrap();
    eventually("the disconnect", || broker.handle.metrics().clients.get() == 0);
    let mut publisher = resume("publisher", V311);
    publisher.publish_raw(2, "t", 1, b"fills the queue").unwrap();
    publisher.read_ack(4).unwrap();

    let mut moving = resume("moving", V5);
    moving.try_subscribe("t", 2).unwrap();
    publisher.publish_raw(4, "t", 2, b"refused by one").unwrap();
    let first = moving.read_publish().unwrap();
    assert_eq!(first.payload, b"refused by one");
    moving.ack(5, first.id).unwrap();
    moving.read_ack(6).unwrap();
    moving.ack(7, first.id).unwrap();
    assert_eq!(publisher.read_until_closed().unwrap(), None);
    // Connections go to the workers in turn, so use both an odd and an even number of them.
    for reconnects in [1, 2, 1, 2] {
        moving.expect_idle().unwrap();
        (0..reconnects).for_each(|_| moving = resume("moving", V5));
        publisher = resume("publisher", V311);
        publisher.publish_raw(12, "t", 2, b"refused by one").unwrap();
        assert_eq!(publisher.read_until_closed().unwrap(), None);
        let mut other = resume("other", V311);
        other.publish_raw(2, "t", 1, b"later").unwrap();
        let next = moving.read_publish().unwrap();
        assert_eq!(next.payload, b"later");
        moving.ack(4, next.id).unwrap();
    }
}

// MQTT-4.3.3-10: MQTT 3.1.1 cannot report a refusal, so the client is disconnected and resends.
#[test]
fn qos_2_publish_resent_after_one_session_refused_it_reaches_the_others_only_once() {
    let broker = TestBroker::with(|config| {
        config.limits.overflow = Overflow::DropNewest;
        config.limits.inbox_messages_max = 1;
    });
    let mut full = client::dial(broker.address(), V5);
    full.handshake(&client::resume("full", 60)).unwrap();
    full.try_subscribe("t", 2).unwrap();
    drop(full);
    eventually("the disconnect", || broker.handle.metrics().clients.get() == 0);
    let mut here = client::v5(broker.address(), "here");
    here.try_subscribe("t", 2).unwrap();
    let mut publisher = client::dial(broker.address(), V311);
    publisher.handshake(&client::resume("publisher", 0)).unwrap();
    publisher.publish_raw(4, "t", 1, b"fits").unwrap();
    publisher.read_ack(5).unwrap();
    publisher.ack(6, 1).unwrap();
    publisher.read_ack(7).unwrap();
    assert_eq!(here.read_publish().unwrap().payload, b"fits");

    publisher.publish_raw(4, "t", 2, b"refused by one").unwrap();
    assert_eq!(here.read_publish().unwrap().payload, b"refused by one");
    assert_eq!(publisher.read_until_closed().unwrap(), None);
    for _ in 0..2 {
        publisher = client::dial(broker.address(), V311);
        publisher.handshake(&client::resume("publisher", 0)).unwrap();
        publisher.publish_raw(12, "t", 2, b"refused by one").unwrap();
        assert_eq!(publisher.read_until_closed().unwrap(), None);
    }

    let mut full = client::dial(broker.address(), V5);
    full.handshake(&client::resume("full", 60)).unwrap();
    assert_eq!(full.read_publish().unwrap().payload, b"fits");
    publisher = client::dial(broker.address(), V311);
    publisher.handshake(&client::resume("publisher", 0)).unwrap();
    publisher.publish_raw(12, "t", 2, b"refused by one").unwrap();
    assert_eq!(publisher.read_ack(5).unwrap().id, 2);
    assert_eq!(full.read_publish().unwrap().payload, b"refused by one");
    publisher.ack(6, 2).unwrap();
    publisher.read_ack(7).unwrap();
    publisher.publish_raw(4, "t", 2, b"another").unwrap();
    assert_eq!(here.read_publish().unwrap().payload, b"another");
    assert_eq!(full.read_publish().unwrap().payload, b"another");
}

#[test]
fn standard_charset_forwards_control_characters() {
    let broker = broker(|rules| rules.charset = Charset::Standard);
    let mut client = client::v5(broker.address(), "imei\r\n");
    client.try_subscribe("#", 0).unwrap();
    let note = [Property::User("note".into(), "two\nlines".into())];
    client.publish_raw_with(0, "imei\r\n", 0, &note, b"x").unwrap();
    assert_eq!(client.read_publish().unwrap().properties, note);
}

#[test]
fn topic_with_a_control_character_is_refused_without_a_disconnect() {
    let broker = TestBroker::with(|config| config.deny_action = DenyAction::Disconnect);
    let mut subscriber = client::v5(broker.address(), "subscriber");
    subscriber.try_subscribe("#", 0).unwrap();
    let devices = [
        (client::v5(broker.address(), "new\r\n"), 0x90),
        (client::v3(broker.address(), "old\r\n"), 0),
    ];
    for (mut device, code) in devices {
        device.publish_raw(0, "t\r\n", 0, b"bad").unwrap();
        for (flags, id, answer) in [(2, 1, 4), (3, 2, 4), (4, 3, 5)] {
            device.publish_raw(flags, "t\r\n", id, b"bad").unwrap();
            assert_eq!(device.read_ack(answer).unwrap().code, code);
        }
        device.publish_raw(0, "温度", 0, b"good\n").unwrap();
        assert_eq!(subscriber.read_publish().unwrap().payload, b"good\n");
    }
}

#[test]
fn will_and_property_with_a_control_character_are_dropped_and_the_client_is_admitted() {
    let broker = TestBroker::start();
    let mut subscriber = client::v5(broker.address(), "subscriber");
    subscriber.try_subscribe("#", 0).unwrap();
    let user = |value: &str| Property::User("note".into(), value.into());
    let notes = [user("two\nlines"), user("one line")];
    subscriber.publish_raw_with(0, "t", 0, &notes, b"live").unwrap();
    assert_eq!(subscriber.read_publish().unwrap().properties, [user("one line")]);

    assert_eq!(connack(&broker, &client::clean("w").will("t\n", b"bad", 0, false)).code, 0);
    let mut with_notes = client::clean("w").will("t", b"will", 0, false);
    with_notes.will.as_mut().unwrap().properties.extend(notes);
    assert_eq!(connack(&broker, &with_notes).code, 0);
    let will = subscriber.read_publish().unwrap();
    assert_eq!((will.payload, will.properties), (b"will".to_vec(), vec![user("one line")]));
}
