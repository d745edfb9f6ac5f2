//! MQTT 3.1, and bridges of other brokers, which add 0x80 to their protocol level.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use spanmq_mqtt::config::DenyAction;
use spanmq_test_client::Version::{V5, V311};
use spanmq_test_client::{Client, Connect, Packet};

use crate::support;
use crate::support::{TestBroker, client};

const MQTT_3_1: (&str, u8) = ("MQIsdp", 3);
const BRIDGES: [(&str, u8); 2] = [("MQIsdp", 0x83), ("MQTT", 0x84)];
const STATE: &str = "$SYS/broker/connection/site7/state";

fn old(broker: &TestBroker, id: &str) -> Client {
    client::speaking(broker.address(), id, MQTT_3_1.0, MQTT_3_1.1)
}

#[test]
fn a_3_1_client_publishes_and_subscribes_at_every_qos() {
    let broker = TestBroker::start();
    let mut client = old(&broker, "old");
    let mut subscriber = old(&broker, "a-client-id-of-more-than-23-characters");
    for qos in 0..3 {
        let topic = format!("t/{qos}");
        assert_eq!(subscriber.try_subscribe(&topic, qos).unwrap(), qos);
        client.publish_raw(qos << 1, &topic, 7, b"x").unwrap();
        match qos {
            0 => {}
            1 => assert_eq!(client.read_ack(4).unwrap().id, 7),
            _ => {
                assert_eq!(client.read_ack(5).unwrap().id, 7);
                // Send PUBREL with the DUP flag, which MQTT 3.1 sets on a retransmission.
                client.send_packet(0x6a, &[0, 7]).unwrap();
                assert_eq!(client.read_ack(7).unwrap().id, 7);
            }
        }
        let publish = subscriber.read_publish().unwrap();
        assert_eq!((publish.qos, &*publish.payload), (qos, &b"x"[..]));
        match qos {
            0 => {}
            1 => subscriber.ack(4, publish.id).unwrap(),
            _ => {
                subscriber.ack(5, publish.id).unwrap();
                subscriber.read_ack(6).unwrap();
                subscriber.ack(7, publish.id).unwrap();
            }
        }
    }
}

#[test]
fn mqtt_3_1_session_resumes_without_the_session_present_flag() {
    let broker = TestBroker::start();
    let resume = || {
        let mut client = client::dial(broker.address(), V311);
        let connect = Connect { resume: true, protocol: Some(MQTT_3_1), ..client::clean("c") };
        assert_eq!(client.handshake(&connect).unwrap().outcome(), (false, 0));
        client
    };
    let mut client = resume();
    assert_eq!(client.try_subscribe("t", 1).unwrap(), 1);
    client.send(&[0xe0, 0]).unwrap();
    client.read_until_closed().unwrap();
    client::v3(broker.address(), "p").publish_raw(2, "t", 1, b"missed").unwrap();
    assert_eq!(resume().read_publish().unwrap().payload, b"missed");
}

// An MQTT 3.1 SUBACK has no failure code: 0x80 would be an invalid QoS.
#[test]
fn refused_3_1_subscription_appears_granted_but_delivers_nothing() {
    let broker = TestBroker::start();
    let mut client = old(&broker, "c");
    client.send_subscribe(3, &[("secret/x", 1), ("t", 2), ("a/#/b", 0)], &[]).unwrap();
    let suback = client.read_suback().unwrap();
    assert_eq!((suback.id, suback.codes), (3, vec![1, 2, 0]));
    let mut publisher = client::v3(broker.address(), "p");
    publisher.publish_raw(0, "a/x/b", 0, b"not asked for").unwrap();
    publisher.publish_raw(0, "t", 0, b"x").unwrap();
    assert_eq!(client.read_publish().unwrap().topic, "t");
}

#[test]
fn mqtt_3_1_subscribe_without_quorum_disconnects_so_the_client_retries() {
    let broker = TestBroker::start();
    let mut client = old(&broker, "c");
    let mut other = client::v5(broker.address(), "other");
    broker.node.quorum.store(false, SeqCst);
    client.send_subscribe(1, &[("t", 1)], &[]).unwrap();
    // The broker closes the connection, because the client would read any SUBACK as success.
    assert!(matches!(client.read_frame(), Ok(None)), "closed without a SUBACK");
    broker.node.quorum.store(true, SeqCst);
    support::eventually("a successful SUBSCRIBE", || other.try_subscribe("u", 0).unwrap() == 0);
    assert_eq!(old(&broker, "c").try_subscribe("t", 1).unwrap(), 1);
}

#[test]
fn bridge_subscriptions_imply_no_local_and_retain_as_published() {
    let broker = TestBroker::start();
    let mut other = client::v3(broker.address(), "other");
    for (name, level) in BRIDGES {
        let mut bridge = client::speaking(broker.address(), "bridge", name, level);
        assert_eq!(bridge.try_subscribe("both/#", 1).unwrap(), 1);
        bridge.publish_raw(0, "both/a", 0, b"its own").unwrap();
        other.publish_raw(1, "both/a", 0, b"kept").unwrap();
        other.publish_raw(0, "both/a", 0, b"passing").unwrap();
        let received = [bridge.read_publish().unwrap(), bridge.read_publish().unwrap()];
        let seen = received.each_ref().map(|message| (&*message.payload, message.retain));
        assert_eq!(seen, [(&b"kept"[..], true), (&b"passing"[..], false)]);
        other.publish_raw(1, "both/a", 0, b"").unwrap();
        assert!(bridge.read_publish().unwrap().retain);
    }
}

// If it missed the deletion, the bridged broker would keep the retained message forever.
#[test]
fn offline_bridge_receives_a_retained_deletion_on_reconnect() {
    let broker = TestBroker::start();
    let connect = || {
        let mut bridge = client::dial(broker.address(), V311);
        let kept = Connect { resume: true, protocol: Some(BRIDGES[1]), ..client::clean("bridge") };
        bridge.handshake(&kept).unwrap();
        bridge
    };
    let mut bridge = connect();
    assert_eq!(bridge.try_subscribe("t", 1).unwrap(), 1);
    bridge.send(&[0xe0, 0]).unwrap();
    bridge.read_until_closed().unwrap();
    let mut other = client::v3(broker.address(), "other");
    other.publish_raw(3, "t", 1, b"").unwrap();
    other.read_ack(4).unwrap();
    let deleted = connect().read_publish().unwrap();
    assert_eq!((deleted.retain, &*deleted.payload), (true, &b""[..]));
}

#[test]
fn bridge_can_join_a_shared_subscription() {
    let broker = TestBroker::start();
    let mut bridge = client::speaking(broker.address(), "bridge", "MQTT", 0x84);
    assert_eq!(bridge.try_subscribe("$share/g/t", 1).unwrap(), 1);
    client::v3(broker.address(), "p").publish_raw(0, "t", 0, b"x").unwrap();
    assert_eq!(bridge.read_publish().unwrap().payload, b"x");
}

#[test]
fn mqtt_5_bridge_gets_no_implicit_no_local() {
    let broker = TestBroker::start();
    let mut bridge = client::dial(broker.address(), V5);
    let connect = Connect { protocol: Some(("MQTT", 0x85)), ..client::clean("bridge") };
    assert_eq!(bridge.handshake(&connect).unwrap().outcome(), (false, 0));
    assert_eq!(bridge.try_subscribe("t", 0).unwrap(), 0);
    bridge.publish_raw(0, "t", 0, b"an echo that it has not refused").unwrap();
    assert!(!bridge.read_publish().unwrap().payload.is_empty());
}

#[test]
fn bridge_is_admitted_even_if_it_may_not_publish_its_connection_state() {
    for (user, is_allowed) in [("somebody", false), ("bridge", true)] {
        let broker = TestBroker::with(|config| {
            config.deny_action = DenyAction::Disconnect;
            // In the denied case, also disable retain. The bridge must still be admitted, although
            // its connection state messages are retained.
            config.rules.retain = is_allowed;
        });
        let mut watcher = client::v3(broker.address(), "watcher");
        assert_eq!(watcher.try_subscribe("$SYS/broker/#", 1).unwrap(), 1);
        let mut bridge = client::dial(broker.address(), V311);
        let connect = client::clean("site7").user(user).will(STATE, b"0", 1, true);
        let connect = Connect { protocol: Some(("MQTT", 0x84)), ..connect };
        assert_eq!(bridge.handshake(&connect).unwrap().outcome(), (false, 0));
        bridge.publish_raw(3, STATE, 1, b"1").unwrap();
        assert_eq!(bridge.read_ack(4).unwrap().id, 1, "acknowledged in both cases");
        bridge.expect_idle().unwrap();
        drop(bridge);
        if is_allowed {
            let seen = [watcher.read_publish().unwrap(), watcher.read_publish().unwrap()];
            assert_eq!(seen.map(|message| message.payload), [b"1", b"0"]);
        } else {
            support::eventually("the disconnect", || broker.handle.metrics().clients.get() == 1);
            watcher.expect_idle().unwrap();
        }
    }
}

/// A small packet with a Remaining Length of two bytes.
fn padded(packet: &[u8]) -> Vec<u8> {
    [&[packet[0], packet[1] | 0x80, 0], &packet[2..]].concat()
}

// [MQTT-1.5.5-1]
#[test]
fn padded_remaining_length_is_refused_only_in_mqtt_5() {
    let broker = TestBroker::start();
    let mut device = client::dial(broker.address(), V311);
    device.send(&padded(&client::clean("device").v311().encode())).unwrap();
    device.send(&padded(b"\x82\x06\x00\x01\x00\x01t\x00")).unwrap();
    device.answer(|it| matches!(it, Packet::SubAck { .. })).unwrap();
    device.send(&padded(b"\x30\x04\x00\x01tx")).unwrap();
    assert_eq!(device.payload().unwrap(), b"x");

    let mut new = client::dial(broker.address(), V5);
    new.send(&padded(&client::clean("new").encode())).unwrap();
    let answers = new.expect_close(Duration::from_secs(30)).unwrap();
    assert!(matches!(answers[..], [Packet::ConnAck { code: 0x81, .. }]), "{answers:?}");
}

#[test]
fn mqtt_3_1_client_may_set_qos_on_connect_and_dup_at_qos_0() {
    let broker = TestBroker::start();
    let mut subscriber = client::v3(broker.address(), "subscriber");
    subscriber.try_subscribe("t", 0).unwrap();
    let mut connect = Connect { protocol: Some(MQTT_3_1), ..client::clean("old").v311() }.encode();
    connect[0] |= 0x02;
    let mut device = client::dial(broker.address(), V311);
    device.send(&connect).unwrap();
    device.publish_raw(0x08, "t", 0, b"x").unwrap();
    assert_eq!(subscriber.read_publish().unwrap().payload, b"x");
}
