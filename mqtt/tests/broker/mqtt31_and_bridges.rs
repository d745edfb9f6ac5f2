//! MQTT 3.1, and bridges of other brokers, which add 0x80 to their protocol level.

use std::sync::atomic::Ordering::SeqCst;

use spanmq_mqtt::config::DenyAction;

use crate::support;
use crate::support::TestBroker;
use crate::support::client::{Client, Connect};

const MQTT_3_1: (&str, u8) = ("MQIsdp", 3);
const BRIDGES: [(&str, u8); 2] = [("MQIsdp", 0x83), ("MQTT", 0x84)];
const STATE: &str = "$SYS/broker/connection/site7/state";

fn old(broker: &TestBroker, id: &str) -> Client {
    Client::speaking(broker.address(), id, MQTT_3_1.0, MQTT_3_1.1)
}

#[test]
fn a_3_1_client_publishes_and_subscribes_at_every_qos() {
    let broker = TestBroker::start();
    let mut client = old(&broker, "old");
    let mut subscriber = old(&broker, "a-client-id-of-more-than-23-characters");
    for qos in 0..3 {
        let topic = format!("t/{qos}");
        assert_eq!(subscriber.subscribe(&topic, qos), qos);
        client.publish(qos << 1, &topic, 7, b"x");
        match qos {
            0 => {}
            1 => assert_eq!(client.read_kind(4).body, [0, 7]),
            _ => {
                assert_eq!(client.read_kind(5).body, [0, 7]);
                // Send PUBREL with the DUP flag, which MQTT 3.1 sets on a retransmission.
                client.packet(0x6a, &[0, 7]);
                assert_eq!(client.read_kind(7).body, [0, 7]);
            }
        }
        let publish = subscriber.read_publish();
        assert_eq!((publish.qos, &*publish.payload), (qos, &b"x"[..]));
        match qos {
            0 => {}
            1 => subscriber.ack(4, publish.id),
            _ => {
                subscriber.ack(5, publish.id);
                subscriber.read_kind(6);
                subscriber.ack(7, publish.id);
            }
        }
    }
}

#[test]
fn mqtt_3_1_session_resumes_without_the_session_present_flag() {
    let broker = TestBroker::start();
    let resume = || {
        let mut client = Client::dial(broker.address(), false);
        let connect = Connect { clean: false, protocol: Some(MQTT_3_1), ..Connect::new("c") };
        assert_eq!(client.connect(&connect).body, [0, 0]);
        client
    };
    let mut client = resume();
    assert_eq!(client.subscribe("t", 1), 1);
    client.send(&[0xe0, 0]);
    client.closed();
    Client::v3(broker.address(), "p").publish(2, "t", 1, b"missed");
    assert_eq!(resume().read_publish().payload, b"missed");
}

// An MQTT 3.1 SUBACK has no failure code: 0x80 would be an invalid QoS.
#[test]
fn refused_3_1_subscription_appears_granted_but_delivers_nothing() {
    let broker = TestBroker::start();
    let mut client = old(&broker, "c");
    client.send_subscribe(3, &[("secret/x", 1), ("t", 2), ("a/#/b", 0)], &[]);
    assert_eq!(client.read_kind(9).body, [0, 3, 1, 2, 0]);
    let mut publisher = Client::v3(broker.address(), "p");
    publisher.publish(0, "a/x/b", 0, b"not asked for");
    publisher.publish(0, "t", 0, b"x");
    assert_eq!(client.read_publish().topic, "t");
}

#[test]
fn mqtt_3_1_subscribe_without_quorum_disconnects_so_the_client_retries() {
    let broker = TestBroker::start();
    let mut client = old(&broker, "c");
    let mut other = Client::v5(broker.address(), "other");
    broker.node.quorum.store(false, SeqCst);
    client.send_subscribe(1, &[("t", 1)], &[]);
    // The broker closes the connection, because the client would read any SUBACK as success.
    assert!(matches!(client.try_read(), Ok(None)), "closed without a SUBACK");
    broker.node.quorum.store(true, SeqCst);
    support::eventually("a successful SUBSCRIBE", || other.subscribe("u", 0) == 0);
    assert_eq!(old(&broker, "c").subscribe("t", 1), 1);
}

#[test]
fn bridge_subscriptions_imply_no_local_and_retain_as_published() {
    let broker = TestBroker::start();
    let mut other = Client::v3(broker.address(), "other");
    for (name, level) in BRIDGES {
        let mut bridge = Client::speaking(broker.address(), "bridge", name, level);
        assert_eq!(bridge.subscribe("both/#", 1), 1);
        bridge.publish(0, "both/a", 0, b"its own");
        other.publish(1, "both/a", 0, b"kept");
        other.publish(0, "both/a", 0, b"passing");
        let received = [bridge.read_publish(), bridge.read_publish()];
        let seen = received.each_ref().map(|message| (&*message.payload, message.retain));
        assert_eq!(seen, [(&b"kept"[..], true), (&b"passing"[..], false)]);
        other.publish(1, "both/a", 0, b"");
        assert!(bridge.read_publish().retain);
    }
}

// Otherwise the bridged broker would keep the deleted retained message forever.
#[test]
fn offline_bridge_receives_a_retained_deletion_on_reconnect() {
    let broker = TestBroker::start();
    let connect = || {
        let mut bridge = Client::dial(broker.address(), false);
        let kept = Connect { clean: false, protocol: Some(BRIDGES[1]), ..Connect::new("bridge") };
        assert_eq!(bridge.connect(&kept).kind(), 2);
        bridge
    };
    let mut bridge = connect();
    assert_eq!(bridge.subscribe("t", 1), 1);
    bridge.send(&[0xe0, 0]);
    bridge.closed();
    let mut other = Client::v3(broker.address(), "other");
    other.publish(3, "t", 1, b"");
    other.read_kind(4);
    let deleted = connect().read_publish();
    assert_eq!((deleted.retain, &*deleted.payload), (true, &b""[..]));
}

#[test]
fn bridge_can_join_a_shared_subscription() {
    let broker = TestBroker::start();
    let mut bridge = Client::speaking(broker.address(), "bridge", "MQTT", 0x84);
    assert_eq!(bridge.subscribe("$share/g/t", 1), 1);
    Client::v3(broker.address(), "p").publish(0, "t", 0, b"x");
    assert_eq!(bridge.read_publish().payload, b"x");
}

#[test]
fn mqtt_5_bridge_gets_no_implicit_no_local() {
    let broker = TestBroker::start();
    let mut bridge = Client::dial(broker.address(), true);
    let connect = Connect { protocol: Some(("MQTT", 0x85)), ..Connect::new("bridge") };
    assert_eq!(bridge.connect(&connect).body[..2], [0, 0]);
    assert_eq!(bridge.subscribe("t", 0), 0);
    bridge.publish(0, "t", 0, b"an echo that it has not refused");
    assert!(!bridge.read_publish().payload.is_empty());
}

#[test]
fn bridge_is_admitted_even_if_it_may_not_publish_its_state() {
    for (user, is_allowed) in [("somebody", false), ("bridge", true)] {
        let broker = TestBroker::with(|config| {
            config.deny_action = DenyAction::Disconnect;
            // The bridge's state messages are retained, and it must be admitted even if retain is
            // disabled.
            config.rules.retain = is_allowed;
        });
        let mut watcher = Client::v3(broker.address(), "watcher");
        assert_eq!(watcher.subscribe("$SYS/broker/#", 1), 1);
        let mut bridge = Client::dial(broker.address(), false);
        let connect = Connect::new("site7").user(user).will(STATE, b"0", 1, true);
        let connect = Connect { protocol: Some(("MQTT", 0x84)), ..connect };
        assert_eq!(bridge.connect(&connect).body, [0, 0]);
        bridge.publish(3, STATE, 1, b"1");
        assert_eq!(bridge.read_kind(4).body, [0, 1], "acknowledged in both cases");
        bridge.assert_silent();
        drop(bridge);
        if is_allowed {
            let seen = [watcher.read_publish(), watcher.read_publish()];
            assert_eq!(seen.map(|message| message.payload), [b"1", b"0"]);
        } else {
            support::eventually("the disconnect", || broker.handle.metrics().clients.get() == 1);
            watcher.assert_silent();
        }
    }
}
