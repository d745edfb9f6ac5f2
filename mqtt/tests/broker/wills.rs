//! Wills, session expiry and takeover.

use crate::support::client::{Client, Connect};
use crate::support::{TestBroker, block_on, eventually};

fn watcher(broker: &TestBroker) -> Client {
    let mut client = Client::v5(broker.address(), "watcher");
    client.subscribe("w/#", 0);
    client
}

// [MQTT-3.1.2-8] [MQTT-3.1.2-15]
#[test]
fn a_lost_connection_publishes_its_will() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = Client::dial(broker.address(), false);
    client.connect(&Connect::new("c").will("w/c", b"gone", 1, true));
    drop(client);
    let publish = watcher.read_publish();
    assert_eq!((publish.topic.as_str(), &publish.payload[..]), ("w/c", &b"gone"[..]));
    let mut late = Client::v5(broker.address(), "late");
    late.subscribe("w/#", 0);
    assert!(late.read_publish().retain, "a retained will is kept");
}

// [MQTT-3.1.2-10] [MQTT-3.14.4-3]
#[test]
fn disconnect_discards_the_will_unless_it_has_reason_0x04() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = Client::dial(broker.address(), true);
    client.connect(&Connect::new("c").will("w/c", b"gone", 0, false));
    client.send(&[0xe0, 0]);
    assert_eq!(client.closed(), None);
    let mut client = Client::dial(broker.address(), true);
    client.connect(&Connect::new("c").will("w/c", b"wanted", 0, false));
    client.send(&[0xe0, 1, 4]);
    assert_eq!(watcher.read_publish().payload, b"wanted", "DISCONNECT with will message");
    watcher.assert_silent();
}

fn delayed(id: &str, seconds: u8, expiry_s: u32) -> Connect {
    let connect = Connect { clean: false, ..Connect::resume(id, expiry_s) };
    let mut connect = connect.will("w/d", b"late", 0, false);
    connect.will_properties = vec![0x18, 0, 0, 0, seconds];
    connect
}

// [MQTT-3.1.3-9]
#[test]
fn a_delayed_will_is_not_published_when_the_client_comes_back_in_time() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = Client::dial(broker.address(), true);
    client.connect(&delayed("c", 60, 600));
    drop(client);
    eventually("the disconnect", || broker.handle.metrics().clients.get() == 1);
    let mut client = Client::dial(broker.address(), true);
    assert_eq!(client.connect(&Connect::resume("c", 600)).body[0], 1);
    client.send(&[0xe0, 0]);
    client.closed();
    watcher.assert_silent();
    assert_eq!(broker.handle.metrics().wills_published.get(), 0);
}

// [MQTT-3.1.2-8]
#[test]
fn delayed_will_is_published_at_the_earlier_of_delay_and_session_end() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = Client::dial(broker.address(), true);
    client.connect(&delayed("a", 1, 600));
    drop(client);
    assert_eq!(watcher.read_publish().payload, b"late");
    let mut client = Client::dial(broker.address(), true);
    client.connect(&delayed("b", 200, 1));
    drop(client);
    assert_eq!(watcher.read_publish().payload, b"late");
    eventually("the session's end", || {
        let clients = block_on(broker.handle.clients(Default::default()));
        clients.iter().all(|client| &*client.client_id != "b")
    });
}

// [MQTT-3.1.2-4]
#[test]
fn clean_start_ends_the_old_session_and_publishes_its_delayed_will() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    for _ in 0..3 {
        let mut client = Client::dial(broker.address(), true);
        client.connect(&delayed("c", 60, 600));
        drop(client);
        eventually("the disconnect", || broker.handle.metrics().clients.get() == 1);
        let mut clean = Client::v5(broker.address(), "c");
        assert_eq!(watcher.read_publish().payload, b"late");
        clean.send(&[0xe0, 0]);
        clean.closed();
    }
}

// Covers the access rule A6.
#[test]
fn connect_with_an_unauthorized_will_topic_is_refused() {
    let broker = TestBroker::start();
    for topic in ["secret/x", "$SYS/x", "$LINK/cluster/msg/x"] {
        let mut client = Client::dial(broker.address(), true);
        let connack = client.connect(&Connect::new("c").will(topic, b"", 0, false));
        assert_eq!(connack.body[..2], [0, 0x87], "{topic}");
    }
}

// Covers the access rule A6.
#[test]
fn a_session_is_taken_over_by_its_own_principal_only() {
    let broker = TestBroker::start();
    let mut owner = Client::dial(broker.address(), true);
    owner.connect(&Connect::resume("c", 600).user("alice"));
    let mut thief = Client::dial(broker.address(), true);
    let connack = thief.connect(&Connect::resume("c", 600).user("mallory"));
    assert_eq!(connack.body[..2], [0, 0x87]);
    owner.assert_silent();
}

#[test]
fn expired_session_and_its_routes_are_removed() {
    let broker = TestBroker::start();
    let mut client = Client::dial(broker.address(), true);
    client.connect(&Connect::resume("c", 1));
    client.subscribe("t", 1);
    assert_eq!(broker.node.route_nodes("t"), [1]);
    drop(client);
    eventually("expiry", || broker.handle.metrics().sessions.get() == 0);
    eventually("the route's removal", || broker.node.route_nodes("t").is_empty());
    let mut client = Client::dial(broker.address(), true);
    assert_eq!(client.connect(&Connect::resume("c", 1)).body[0], 0);
}

// [MQTT-3.1.2-6], 3.1.1 clean session
#[test]
fn mqtt_3_1_1_session_persists_without_clean_session() {
    let broker = TestBroker::start();
    let stay = Connect { clean: false, ..Connect::new("c") };
    let mut client = Client::dial(broker.address(), false);
    assert_eq!(client.connect(&stay).body, [0, 0]);
    client.subscribe("t", 1);
    client.send(&[0xe0, 0]);
    client.closed();
    let mut client = Client::dial(broker.address(), false);
    assert_eq!(client.connect(&stay).body, [1, 0]);
    client.publish(2, "t", 1, b"x");
    let kinds = [client.read().kind(), client.read().kind()];
    assert!(kinds.contains(&3) && kinds.contains(&4));
}

#[test]
fn a_will_with_message_expiry_0_is_accepted() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    let mut client = Client::dial(broker.address(), true);
    let mut connect = Connect::new("c").will("w/c", b"at once", 1, true);
    connect.will_properties = vec![0x02, 0, 0, 0, 0];
    assert_eq!(client.connect(&connect).body[1], 0);
    drop(client);
    // The will expires at publication, so it is neither delivered nor retained.
    eventually("the will", || broker.handle.metrics().wills_published.get() == 1);
    watcher.assert_silent();
    let mut late = Client::v5(broker.address(), "late");
    late.subscribe("w/#", 0);
    late.assert_silent();
}

// The node that the client reconnects to publishes the will left in the directory by the dead node.
// To preserve order, it does so before any new message from the client.
#[test]
fn will_left_by_a_dead_node_precedes_the_clients_new_messages() {
    let broker = TestBroker::start();
    let mut watcher = watcher(&broker);
    broker.node.leave_will(2, "c", "w/c", b"gone");
    let mut client = Client::v5(broker.address(), "c");
    client.publish(0, "w/c", 0, b"here");
    assert_eq!(watcher.read_publish().payload, b"gone");
    assert_eq!(watcher.read_publish().payload, b"here");
    eventually("the will's removal", || !broker.node.keeps_will("c"));
}

// The directory keeps a will until it has been delivered to all subscribers.
#[test]
fn will_of_the_previous_connection_precedes_messages_after_reconnect() {
    let broker = TestBroker::with(|config| config.workers = 3);
    let mut watcher = watcher(&broker);
    let connect = Connect::new("c").will("w/c", b"gone", 1, true);
    let mut client = Client::dial(broker.address(), true);
    client.connect(&connect);
    for round in 0..50 {
        if round % 2 == 0 {
            drop(client);
        }
        client = Client::dial(broker.address(), true);
        client.connect(&connect);
        client.publish(0, "w/c", 0, b"here");
        assert_eq!(watcher.read_publish().payload, b"gone", "round {round}");
        assert_eq!(watcher.read_publish().payload, b"here", "round {round}");
    }
    client.send(&[0xe0, 0]);
    client.closed();
    assert!(!broker.node.keeps_will("c"));
}
