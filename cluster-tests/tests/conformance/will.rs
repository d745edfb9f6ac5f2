//! Wills (MQTT 5.0 §3.1.2.5, §3.1.3.2; 3.1.1 §3.1.2.5).

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cluster_tests::client::{Client, Connect, Property, Version};
use cluster_tests::harness::{Lease, NodeOptions, SharedNode};

const CLOSE: Duration = Duration::from_secs(10);
const VERSIONS: [Version; 2] = [Version::V311, Version::V5];

static NODE: LazyLock<SharedNode> = LazyLock::new(|| {
    let flags = vec!["--dev".to_owned()];
    let options = NodeOptions { flags, ..NodeOptions::default() };
    SharedNode::start(env!("CARGO_TARGET_TMPDIR"), "will", options, &[])
});

fn node() -> Lease {
    NODE.lease()
}

/// Builds a CONNECT with a will whose topic is the client ID.
fn with_will(version: Version, id: &str, qos: u8, retain: bool) -> Connect {
    let id = format!("{id}-{version:?}");
    Connect { version, ..Connect::new(&id) }.will(&id, b"gone", qos, retain)
}

fn watcher(node: &Lease, connect: &Connect) -> anyhow::Result<Client> {
    let mut watcher = Client::simple(node.mqtt_port(), &format!("of-{}", connect.client_id))?;
    watcher.subscribe(&connect.client_id, 2)?;
    Ok(watcher)
}

/// Discards the client's session by connecting with a clean start and no will.
fn discard_session(node: &Lease, connect: &Connect) -> anyhow::Result<()> {
    let connect = Connect { version: connect.version, ..Connect::new(&connect.client_id) };
    Client::connect(node.mqtt_port(), &connect)?.0.disconnect()
}

// [MQTT-3.1.2-7] [MQTT-3.1.2-8] [MQTT-3.1.2-12] [MQTT-3.1.2-14] [MQTT311-3.1.2-8]
// [MQTT311-3.1.2-14] [MQTT311-3.1.2-16]
#[test]
fn lost_connection_publishes_the_will_at_its_qos_without_retaining_it() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        for qos in 0..=2 {
            let connect = with_will(version, &format!("plain{qos}"), qos, false);
            let mut watcher = watcher(&node, &connect)?;
            drop(Client::connect(node.mqtt_port(), &connect)?);
            let got = watcher.received()?;
            assert_eq!((got.qos, got.retain, got.payload.as_slice()), (qos, false, &b"gone"[..]));
            let mut late = self::watcher(&node, &connect)?;
            late.expect_silence()?;
        }
    }
    Ok(())
}

// [MQTT-3.1.2-15] [MQTT311-3.1.2-17]
#[test]
fn a_retained_will_is_kept_for_later_subscribers() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let connect = with_will(version, "retained", 1, true);
        let mut live = watcher(&node, &connect)?;
        drop(Client::connect(node.mqtt_port(), &connect)?);
        assert!(!live.received()?.retain);
        let mut late = Client::simple(node.mqtt_port(), "retained-late")?;
        late.subscribe(&connect.client_id, 1)?;
        let got = late.received()?;
        assert_eq!((got.retain, got.payload.as_slice()), (true, b"gone".as_slice()));
        late.publish_retained(&connect.client_id, b"", 1)?;
    }
    Ok(())
}

// [MQTT-3.1.2-10] [MQTT-3.14.4-3] [MQTT311-3.1.2-10] [MQTT311-3.14.4-3] [MQTT311-3.1.2-12]
#[test]
fn will_is_discarded_by_disconnect_and_never_published_twice() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let connect = with_will(version, "withdrawn", 1, false);
        let mut watcher = watcher(&node, &connect)?;
        Client::connect(node.mqtt_port(), &connect)?.0.disconnect()?;
        discard_session(&node, &connect)?;
        watcher.expect_silence()?;
        drop(Client::connect(node.mqtt_port(), &connect)?);
        assert_eq!(watcher.payload()?, b"gone");
        let without = Connect { will: None, ..connect.clone() };
        drop(Client::connect(node.mqtt_port(), &without)?);
        discard_session(&node, &connect)?;
        watcher.expect_silence()?;
    }
    Ok(())
}

// [MQTT-3.1.2-8] [MQTT311-3.1.2-8]
#[test]
fn protocol_error_or_abnormal_disconnect_publishes_the_will() -> anyhow::Result<()> {
    let node = node();
    let last_packets: [(Version, &[u8]); 5] = [
        (Version::V311, &[0x00, 0]),
        (Version::V5, &[0x00, 0]),
        (Version::V5, &[0xe0, 1, 0x04]),
        (Version::V5, &[0xe0, 2, 0x04, 0]),
        (Version::V5, &[0xe0, 1, 0x80]),
    ];
    for (version, last_packet) in last_packets {
        let connect = with_will(version, "farewell", 1, false);
        let mut watcher = watcher(&node, &connect)?;
        let (mut client, _) = Client::connect(node.mqtt_port(), &connect)?;
        client.send(last_packet)?;
        client.expect_close(CLOSE)?;
        assert_eq!(watcher.payload()?, b"gone", "{version:?} {last_packet:02x?}");
        watcher.expect_silence()?;
    }
    Ok(())
}

// [MQTT-3.1.2-8] [MQTT311-3.1.2-8]
#[test]
fn keep_alive_timeout_publishes_the_will() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let connect = Connect { keep_alive_s: 1, ..with_will(version, "silent", 1, false) };
        let mut watcher = watcher(&node, &connect)?;
        let (mut client, _) = Client::connect(node.mqtt_port(), &connect)?;
        client.expect_close(CLOSE)?;
        assert_eq!(watcher.payload()?, b"gone");
    }
    Ok(())
}

fn delayed(id: &str, delay_s: u32, expiry_s: u32) -> Connect {
    let mut connect = with_will(Version::V5, id, 1, false).property(Property::Four(0x11, expiry_s));
    connect.resume = true;
    let will = connect.will.as_mut().expect("the CONNECT has a will");
    will.properties.push(Property::Four(0x18, delay_s));
    connect
}

// [MQTT-3.1.3-9] [MQTT-3.1.2-8]
#[test]
fn reconnect_within_the_will_delay_cancels_the_will() -> anyhow::Result<()> {
    let node = node();
    let connect = delayed("back", 1, 60);
    let mut watcher = watcher(&node, &connect)?;
    let mut client = loop {
        let (client, _) = Client::connect(node.mqtt_port(), &connect)?;
        let start = Instant::now();
        drop(client);
        let (client, present) = Client::connect(node.mqtt_port(), &connect)?;
        assert!(present);
        if start.elapsed() < Duration::from_secs(1) {
            break client;
        }
        // The reconnect was too slow, so the will may have been published. Drain it and retry.
        watcher.payloads_until_silence()?;
    };
    // Keep the second connection open for longer than the will delay, and expect no will.
    let end = Instant::now() + Duration::from_millis(1_600);
    while Instant::now() < end {
        client.expect_silence()?;
        watcher.expect_silence()?;
        std::thread::sleep(Duration::from_millis(100));
    }
    client.disconnect()
}

// [MQTT-3.1.2-8]
#[test]
fn will_is_published_after_its_delay_or_when_the_session_ends() -> anyhow::Result<()> {
    let node = node();
    for (id, delay, expiry) in [("delay", 1, 60), ("ends", 60, 1), ("clean", 60, 0)] {
        let connect = delayed(id, delay, expiry);
        let mut watcher = watcher(&node, &connect)?;
        let (client, _) = Client::connect(node.mqtt_port(), &connect)?;
        let start = Instant::now();
        drop(client);
        assert_eq!(watcher.payload()?, b"gone", "{id}");
        let least = if expiry == 0 { 0 } else { 900 };
        assert!(start.elapsed() >= Duration::from_millis(least), "{id}: too early");
    }
    Ok(())
}

// [MQTT-3.1.3-10]
#[test]
fn properties_of_the_will_arrive_in_order() -> anyhow::Result<()> {
    let node = node();
    let mut connect = with_will(Version::V5, "properties", 1, false);
    let sent = vec![
        Property::User("z".into(), "1".into()),
        Property::User("a".into(), "2".into()),
        Property::User("z".into(), "0".into()),
        Property::Byte(0x01, 1),
        Property::Text(0x03, "text/x".into()),
        Property::Text(0x08, "answer".into()),
        Property::Binary(0x09, vec![9]),
    ];
    connect.will.as_mut().expect("the CONNECT has a will").properties.clone_from(&sent);
    let mut watcher = watcher(&node, &connect)?;
    drop(Client::connect(node.mqtt_port(), &connect)?);
    let got = watcher.received()?;
    for property in &sent[3..] {
        assert_eq!(got.property(property.id()), Some(property));
    }
    let users: Vec<_> = got.properties.iter().filter(|p| p.id() == 0x26).cloned().collect();
    assert_eq!(users, sent[..3]);
    Ok(())
}
