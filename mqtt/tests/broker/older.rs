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
                // Again, as its timer ran out; 3.1 marks that by DUP.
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
fn the_session_of_a_3_1_client_goes_on_without_a_word_in_connack() {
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

// 3.1 has no word for a refusal: 0x80 would be a QoS that is none.
#[test]
fn a_3_1_client_takes_a_refused_subscription_for_a_silent_one() {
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
fn a_3_1_client_whose_subscription_got_lost_comes_again_and_asks_again() {
    let broker = TestBroker::start();
    let mut client = old(&broker, "c");
    let mut other = Client::v5(broker.address(), "other");
    broker.node.quorum.store(false, SeqCst);
    client.send_subscribe(1, &[("t", 1)], &[]);
    // Without a word that it would take for a yes.
    assert!(matches!(client.try_read(), Ok(None)), "closed, and nothing said");
    broker.node.quorum.store(true, SeqCst);
    support::eventually("routes are taken again", || other.subscribe("u", 0) == 0);
    assert_eq!(old(&broker, "c").subscribe("t", 1), 1);
}

#[test]
fn a_bridge_hears_others_with_their_retain_flag_and_never_itself() {
    let broker = TestBroker::start();
    let mut other = Client::v3(broker.address(), "other");
    for (name, level) in BRIDGES {
        let mut bridge = Client::speaking(broker.address(), "bridge", name, level);
        assert_eq!(bridge.subscribe("both/#", 1), 1);
        bridge.publish(0, "both/a", 0, b"its own");
        other.publish(1, "both/a", 0, b"kept");
        other.publish(0, "both/a", 0, b"passing");
        let came = [bridge.read_publish(), bridge.read_publish()];
        let told = came.each_ref().map(|message| (&*message.payload, message.retain));
        assert_eq!(told, [(&b"kept"[..], true), (&b"passing"[..], false)]);
        other.publish(1, "both/a", 0, b"");
        assert!(bridge.read_publish().retain);
    }
}

// Else what was deleted here would stay there for ever.
#[test]
fn a_bridge_that_was_away_hears_that_a_retained_message_was_deleted() {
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
fn a_bridge_may_be_a_member_of_a_group() {
    let broker = TestBroker::start();
    let mut bridge = Client::speaking(broker.address(), "bridge", "MQTT", 0x84);
    assert_eq!(bridge.subscribe("$share/g/t", 1), 1);
    Client::v3(broker.address(), "p").publish(0, "t", 0, b"x");
    assert_eq!(bridge.read_publish().payload, b"x");
}

#[test]
fn a_5_0_bridge_says_itself_what_it_wants() {
    let broker = TestBroker::start();
    let mut bridge = Client::dial(broker.address(), true);
    let connect = Connect { protocol: Some(("MQTT", 0x85)), ..Connect::new("bridge") };
    assert_eq!(bridge.connect(&connect).body[..2], [0, 0]);
    assert_eq!(bridge.subscribe("t", 0), 0);
    bridge.publish(0, "t", 0, b"an echo that it has not refused");
    assert!(!bridge.read_publish().payload.is_empty());
}

#[test]
fn a_bridge_comes_in_whether_or_not_it_may_tell_its_state() {
    for (user, is_heard) in [("somebody", false), ("bridge", true)] {
        let broker = TestBroker::with(|config| {
            config.deny_action = DenyAction::Disconnect;
            // Its notices are retained, whatever others may do.
            config.rules.retain = is_heard;
        });
        let mut watcher = Client::v3(broker.address(), "watcher");
        assert_eq!(watcher.subscribe("$SYS/broker/#", 1), 1);
        let mut bridge = Client::dial(broker.address(), false);
        let connect = Connect::new("site7").user(user).will(STATE, b"0", 1, true);
        let connect = Connect { protocol: Some(("MQTT", 0x84)), ..connect };
        assert_eq!(bridge.connect(&connect).body, [0, 0]);
        bridge.publish(3, STATE, 1, b"1");
        assert_eq!(bridge.read_kind(4).body, [0, 1], "it goes on either way");
        bridge.assert_silent();
        drop(bridge);
        if is_heard {
            let told = [watcher.read_publish(), watcher.read_publish()];
            assert_eq!(told.map(|message| message.payload), [b"1", b"0"]);
        } else {
            support::eventually("the end", || broker.handle.metrics().clients.get() == 1);
            watcher.assert_silent();
        }
    }
}
