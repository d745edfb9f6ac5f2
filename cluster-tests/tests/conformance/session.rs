//! Persistent sessions, expiry, and QoS 1 and 2 flows across reconnects (MQTT 5.0 §3.1.2.4–11,
//! §4.1, §4.3, §4.4).

use std::sync::LazyLock;
use std::time::Duration;

use cluster_tests::client::{Client, Connect, Packet, Property, Version};
use cluster_tests::harness::{Lease, NodeOptions, SharedNode, eventually};

const CLOSE: Duration = Duration::from_secs(10);
const VERSIONS: [Version; 2] = [Version::V311, Version::V5];

static NODE: LazyLock<SharedNode> = LazyLock::new(|| {
    let flags = vec!["--dev".to_owned()];
    let options = NodeOptions { flags, ..NodeOptions::default() };
    SharedNode::start(env!("CARGO_TARGET_TMPDIR"), "session", options, &[])
});

fn node() -> Lease {
    NODE.lease()
}

fn persistent_connect(version: Version, id: &str) -> Connect {
    Connect { version, ..Connect::new(&format!("{id}-{version:?}")) }.persistent()
}

fn open(node: &Lease, connect: &Connect) -> anyhow::Result<Client> {
    Ok(Client::connect(node.mqtt_port(), connect)?.0)
}

fn plain(node: &Lease, id: &str) -> anyhow::Result<Client> {
    Client::simple(node.mqtt_port(), id)
}

// [MQTT-3.1.2-5] [MQTT-3.1.2-23] [MQTT-4.1.0-1] [MQTT-4.5.0-1] [MQTT311-3.1.2-4]
// [MQTT311-3.1.2-5] [MQTT311-4.1.0-1] [MQTT311-4.1.0-2] [MQTT311-4.5.0-1]
#[test]
fn persistent_session_queues_messages_until_the_client_reconnects() -> anyhow::Result<()> {
    let node = node();
    let mut publisher = plain(&node, "collect-pub")?;
    for version in VERSIONS {
        let connect = persistent_connect(version, "collect");
        let topic = format!("collect-{version:?}/t");
        let mut client = open(&node, &connect)?;
        client.subscribe(&topic, 2)?;
        client.disconnect()?;
        for number in 0..10u8 {
            publisher.publish(&topic, &[number], 1 + number % 2)?;
        }
        let (mut client, present) = Client::connect(node.mqtt_port(), &connect)?;
        assert!(present);
        let mut got = Vec::new();
        for _ in 0..10 {
            got.extend(client.payload()?);
        }
        got.sort_unstable();
        assert_eq!(got, (0..10).collect::<Vec<_>>());
        client.expect_silence()?;
    }
    Ok(())
}

// [MQTT-3.3.1-1] [MQTT-4.3.2-3] [MQTT-4.3.3-3] [MQTT-4.4.0-1] [MQTT-4.6.0-1] [MQTT-2.2.1-4]
// [MQTT311-3.3.1-1] [MQTT311-2.3.1-4] [MQTT311-4.4.0-1] [MQTT311-4.6.0-1] [MQTT311-4.3.2-1]
#[test]
fn unacked_messages_are_resent_in_order_with_dup_and_the_same_id() -> anyhow::Result<()> {
    let node = node();
    let mut publisher = plain(&node, "again-pub")?;
    for version in VERSIONS {
        for qos in [1, 2] {
            let connect = persistent_connect(version, &format!("again-{qos}"));
            let topic = format!("again-{version:?}-{qos}/t");
            let mut client = open(&node, &connect)?;
            client.subscribe(&topic, qos)?;
            for number in 0..8u8 {
                publisher.publish(&topic, &[number], qos)?;
            }
            let mut first = Vec::new();
            for number in 0..8u8 {
                let got = client.received()?;
                assert_eq!((got.dup, got.qos, got.payload.clone()), (false, qos, vec![number]));
                first.push(got);
            }
            // The messages are unacknowledged, but must not be resent on the same connection.
            client.expect_silence()?;
            drop(client);
            let mut client = open(&node, &connect)?;
            for sent in first {
                let got = client.received()?;
                assert!(got.dup, "{got:?}");
                assert_eq!((got.id, got.qos, &got.payload), (sent.id, qos, &sent.payload));
                client.ack(if qos == 1 { 4 } else { 5 }, got.id)?;
                if qos == 2 {
                    assert_eq!(client.ack_code(6, got.id)?, 0);
                    client.ack(7, got.id)?;
                }
            }
            client.expect_silence()?;
            drop(client);
            open(&node, &connect)?.expect_silence()?;
        }
    }
    Ok(())
}

// [MQTT-4.3.3-4] [MQTT-4.3.3-5] [MQTT-4.3.3-6] [MQTT-4.6.0-4] [MQTT-3.6.2-1] [MQTT-2.2.1-5]
// [MQTT311-4.3.3-1] [MQTT311-4.6.0-4] [MQTT311-2.3.1-6]
#[test]
fn reconnect_after_pubrec_resends_only_pubrel() -> anyhow::Result<()> {
    let node = node();
    let mut publisher = plain(&node, "release-pub")?;
    for version in VERSIONS {
        let connect = persistent_connect(version, "release");
        let topic = format!("release-{version:?}/t");
        let mut client = open(&node, &connect)?;
        client.subscribe(&topic, 2)?;
        let mut ids = Vec::new();
        for number in 0..4u8 {
            publisher.publish(&topic, &[number], 2)?;
            ids.push(client.received()?.id);
        }
        ids.reverse();
        for id in &ids {
            client.ack(5, *id)?;
            assert_eq!(client.ack_code(6, *id)?, 0);
        }
        client.expect_silence()?;
        drop(client);
        let mut client = open(&node, &connect)?;
        let mut again = Vec::new();
        for _ in 0..4 {
            match client.receive(CLOSE)? {
                Some(Packet::Ack { kind: 6, id, code: 0, .. }) => again.push(id),
                other => anyhow::bail!("{version:?}: {other:?}"),
            }
        }
        assert_eq!(again, ids, "in the order of the PUBRECs");
        for id in ids {
            client.ack(7, id)?;
        }
        client.expect_silence()?;
        drop(client);
        open(&node, &connect)?.expect_silence()?;
    }
    Ok(())
}

// [MQTT-4.3.3-10] [MQTT-4.3.3-11] [MQTT-4.3.3-12] [MQTT-4.3.2-5] [MQTT311-4.3.3-2]
// [MQTT311-4.3.2-2]
#[test]
fn duplicate_qos_2_publish_is_delivered_once_across_reconnects() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let connect = persistent_connect(version, "repeat");
        let topic = format!("repeat-{version:?}");
        let mut watcher = plain(&node, "repeat-watcher")?;
        watcher.subscribe(&topic, 0)?;
        let send = |client: &mut Client, first: u8, id: u16| {
            let bytes = cluster_tests::client::publish(
                version,
                first,
                topic.as_bytes(),
                Some(id),
                &[],
                b"x",
            );
            client.send(&bytes)
        };
        let mut client = open(&node, &connect)?;
        send(&mut client, 0x34, 11)?;
        client.ack_code(5, 11)?;
        send(&mut client, 0x3c, 11)?;
        client.ack_code(5, 11)?;
        drop(client);
        let mut client = open(&node, &connect)?;
        send(&mut client, 0x3c, 11)?;
        client.ack_code(5, 11)?;
        client.ack(6, 11)?;
        client.ack_code(7, 11)?;
        watcher.received()?;
        watcher.expect_silence()?;
        send(&mut client, 0x34, 11)?;
        client.ack_code(5, 11)?;
        watcher.received()?;
        watcher.expect_silence()?;
        for first in [0x32, 0x3a] {
            send(&mut client, first, 12)?;
            client.ack_code(4, 12)?;
            watcher.received()?;
            watcher.expect_silence()?;
        }
        client.ack(6, 11)?;
        client.ack_code(7, 11)?;
    }
    Ok(())
}

// [MQTT-4.4.0-2]
#[test]
fn message_rejected_by_the_subscriber_is_not_resent() -> anyhow::Result<()> {
    let node = node();
    let mut publisher = plain(&node, "reject-pub")?;
    let connect = persistent_connect(Version::V5, "reject");
    let mut client = open(&node, &connect)?;
    client.subscribe("reject/t", 2)?;
    for (qos, answer) in [(1, 4), (2, 5)] {
        publisher.publish("reject/t", b"x", qos)?;
        let got = client.received()?;
        client.ack_with(answer, got.id, 0x80)?;
        client.expect_silence()?;
    }
    drop(client);
    open(&node, &connect)?.expect_silence()
}

// [MQTT-3.3.4-9] [MQTT-3.3.4-10] [MQTT-4.9.0-1] [MQTT-4.9.0-2] [MQTT-4.9.0-3]
#[test]
fn client_receive_maximum_limits_only_qos_1_and_2_messages() -> anyhow::Result<()> {
    let node = node();
    let mut publisher = plain(&node, "quota-pub")?;
    for most in [1u16, 3] {
        let connect = Connect::new("quota").property(Property::Two(0x21, most));
        let mut client = open(&node, &connect)?;
        client.subscribe("quota/t", 2)?;
        for number in 0..6u8 {
            publisher.publish("quota/t", &[number], 1 + number % 2)?;
        }
        let mut open = std::collections::VecDeque::new();
        for _ in 0..most {
            open.push_back(client.received()?);
        }
        client.expect_silence()?;
        // With the Receive Maximum reached, the client still gets QoS 0 messages, SUBACK and
        // PUBACK.
        publisher.publish("quota/t", b"zero", 0)?;
        let zero = client.received()?;
        assert_eq!((zero.qos, zero.payload.as_slice()), (0, b"zero".as_slice()));
        client.subscribe("quota/other", 1)?;
        client.publish("quota/nobody", b"x", 1)?;
        let mut numbers: Vec<u8> = Vec::new();
        while let Some(got) = open.pop_front() {
            numbers.extend(&got.payload);
            if got.qos == 1 {
                client.ack(4, got.id)?;
            } else {
                client.ack(5, got.id)?;
                client.ack_code(6, got.id)?;
                // The in-flight slot is freed by PUBCOMP, not by PUBREL.
                client.expect_silence()?;
                client.ack(7, got.id)?;
            }
            if numbers.len() + open.len() < 6 {
                open.push_back(client.received()?);
                client.expect_silence()?;
            }
        }
        assert_eq!(numbers, [0, 1, 2, 3, 4, 5]);
    }
    Ok(())
}

// [MQTT-4.1.0-2]
#[test]
fn session_is_discarded_after_its_expiry_interval() -> anyhow::Result<()> {
    let node = node();
    let connect = |expiry: u32| {
        let connect = Connect { resume: true, ..Connect::new("expiry") };
        connect.property(Property::Four(0x11, expiry))
    };
    Client::connect(node.mqtt_port(), &connect(0))?.0.disconnect()?;
    let (client, present) = Client::connect(node.mqtt_port(), &connect(1))?;
    assert!(!present, "an expiry of 0 ends it at once");
    drop(client);
    // Each reconnect restarts the expiry timer, so wait longer than the expiry between attempts.
    let mut wait = Duration::from_millis(1_500);
    eventually(CLOSE, || {
        std::thread::sleep(wait);
        wait *= 2;
        let (client, present) = Client::connect(node.mqtt_port(), &connect(1))?;
        client.disconnect()?;
        anyhow::ensure!(!present, "the session is still there");
        Ok(())
    })
}

// [MQTT-3.3.2-5] [MQTT-3.3.2-6]
#[test]
fn queued_messages_expire_or_arrive_with_a_reduced_expiry_interval() -> anyhow::Result<()> {
    let node = node();
    let connect = persistent_connect(Version::V5, "aging");
    let mut client = open(&node, &connect)?;
    client.subscribe("aging/t", 1)?;
    client.disconnect()?;
    let mut publisher = plain(&node, "aging-pub")?;
    let send = |publisher: &mut Client, payload: &[u8], expiry: u32| {
        let properties = [Property::Four(0x02, expiry)];
        let id = publisher.send_publish("aging/t", payload, 1, false, &properties)?;
        publisher.finish_publish(id, 1)
    };
    send(&mut publisher, b"short", 1)?;
    send(&mut publisher, b"long", 1_000)?;
    // Sleep past the expiry of the first message; there is no event to wait for.
    std::thread::sleep(Duration::from_millis(2_100));
    let mut client = open(&node, &connect)?;
    let got = client.received()?;
    client.ack(4, got.id)?;
    assert_eq!(got.payload, b"long");
    let Some(Property::Four(_, left)) = got.property(0x02) else { anyhow::bail!("{got:?}") };
    assert!((900..=998).contains(left), "{left} s left");
    client.expect_silence()
}

// [MQTT-4.3.3-7] [MQTT-4.3.3-13]
#[test]
fn in_flight_message_is_resent_after_its_expiry() -> anyhow::Result<()> {
    let node = node();
    let connect = persistent_connect(Version::V5, "begun");
    let mut client = open(&node, &connect)?;
    client.subscribe("begun/t", 2)?;
    let mut publisher = plain(&node, "begun-pub")?;
    // On a busy machine, the message may expire before its delivery starts. Retry with a new one.
    let (id, begun, payload) = eventually(CLOSE, || {
        let id = publisher.send_publish("begun/t", b"x", 2, false, &[Property::Four(0x02, 1)])?;
        assert_eq!(publisher.ack_code(5, id)?, 0);
        client.send_packet(0xc0, &[])?;
        match client.answer(|p| matches!(p, Packet::PingResp | Packet::Publish { .. }))? {
            Packet::Publish { id: begun, payload, .. } => Ok((id, begun, payload)),
            _ => anyhow::bail!("the message was not delivered"),
        }
    })?;
    drop(client);
    std::thread::sleep(Duration::from_millis(1_500));
    // The publisher can also complete its QoS 2 flow, although the message has expired.
    publisher.ack(6, id)?;
    assert_eq!(publisher.ack_code(7, id)?, 0);
    let mut client = open(&node, &connect)?;
    let again = client.received()?;
    assert_eq!((again.dup, again.id, &again.payload), (true, begun, &payload));
    client.ack(5, again.id)?;
    assert_eq!(client.ack_code(6, again.id)?, 0);
    client.ack(7, again.id)?;
    client.expect_silence()
}

// [MQTT-4.8.2-4] [MQTT-4.8.2-5]
#[test]
fn in_flight_shared_qos_2_message_is_not_reassigned_to_another_member() -> anyhow::Result<()> {
    let node = node();
    let mut publisher = plain(&node, "member-pub")?;
    for comes_back in [true, false] {
        let topic = format!("member-{comes_back}");
        let connect = persistent_connect(Version::V5, &topic);
        let mut member = open(&node, &connect)?;
        member.subscribe(&format!("$share/g/{topic}"), 2)?;
        publisher.publish(&topic, b"x", 2)?;
        let got = member.received()?;
        let mut other = plain(&node, &format!("{topic}-other"))?;
        other.subscribe(&format!("$share/g/{topic}"), 2)?;
        member.ack(5, got.id)?;
        assert_eq!(member.ack_code(6, got.id)?, 0);
        drop(member);
        if comes_back {
            let mut member = open(&node, &connect)?;
            assert_eq!(member.ack_code(6, got.id)?, 0);
            member.ack(7, got.id)?;
            member.expect_silence()?;
        } else {
            let clean = Connect { resume: false, ..connect };
            open(&node, &clean)?.expect_silence()?;
        }
        other.expect_silence()?;
    }
    Ok(())
}
