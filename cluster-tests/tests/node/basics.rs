//! Basic broker behaviour, tested with one real node and the raw MQTT test client.

use std::time::Duration;

use anyhow::Context;
use cluster_tests::client::{Client, Connect, Packet, Property, Version};
use cluster_tests::harness::{Cluster, eventually};
use nix::sys::signal::Signal;
use serde_json::json;

const CLOSE: Duration = Duration::from_secs(5);

fn one() -> anyhow::Result<Cluster> {
    Cluster::start("one", 1)
}

#[test]
fn a_message_reaches_a_subscriber_at_every_qos_and_in_both_versions() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    for version in [Version::V311, Version::V5] {
        for qos in 0..=2 {
            let connect = |id: &str| Connect { version, ..Connect::new(id) };
            let (mut subscriber, _) = Client::connect(port, &connect("sub"))?;
            let (mut publisher, _) = Client::connect(port, &connect("pub"))?;
            subscriber.subscribe("a/+", qos)?;
            let code = publisher.publish("a/b", b"hello", qos)?;
            assert_eq!(code, 0, "{version:?} QoS {qos}");
            match subscriber.message()? {
                Packet::Publish { topic, payload, qos: got, retain: false, dup: false, .. } => {
                    assert_eq!(
                        (topic.as_str(), payload.as_slice(), got),
                        ("a/b", b"hello".as_slice(), qos)
                    );
                }
                other => anyhow::bail!("{other:?}"),
            }
            subscriber.expect_silence()?;
        }
    }
    Ok(())
}

#[test]
fn debug_build_warns_at_startup_against_measuring_or_deploying_it() -> anyhow::Result<()> {
    let cluster = one()?;
    let log = eventually(CLOSE, || {
        let log = cluster.nodes[0].log();
        anyhow::ensure!(log.contains("ready"), "{log}");
        Ok(log)
    })?;
    // The profile of another program is unknown.
    if std::env::var_os("SPANMQ_BIN").is_none() {
        assert_eq!(log.contains("do not measure or deploy"), cfg!(debug_assertions), "{log}");
    }
    Ok(())
}

#[test]
fn mqtt_5_publisher_gets_no_matching_subscribers_code() -> anyhow::Result<()> {
    let cluster = one()?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("nobody/here", b"x", 1)?, 0x10);
    assert_eq!(publisher.publish("nobody/here", b"x", 2)?, 0x10);
    Ok(())
}

#[test]
fn retained_message_reaches_new_subscribers_until_it_is_cleared() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    let mut publisher = Client::simple(port, "pub")?;
    publisher.publish_retained("state/1", b"on", 1)?;
    let mut late = Client::simple(port, "late")?;
    late.subscribe("state/#", 1)?;
    match late.message()? {
        Packet::Publish { retain: true, payload, .. } => assert_eq!(payload, b"on"),
        other => anyhow::bail!("{other:?}"),
    }
    publisher.publish_retained("state/1", b"", 1)?;
    let mut later = Client::simple(port, "later")?;
    later.subscribe("state/#", 1)?;
    later.expect_silence()
}

#[test]
fn persistent_session_receives_messages_queued_while_offline() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    for version in [Version::V311, Version::V5] {
        let id = format!("keeper-{version:?}");
        let connect = Connect { version, ..Connect::new(&id) }.persistent();
        let (mut keeper, present) = Client::connect(port, &connect)?;
        assert!(!present);
        keeper.subscribe("q/#", 1)?;
        keeper.disconnect()?;
        let mut publisher = Client::simple(port, "pub")?;
        for number in 0..20u8 {
            publisher.publish("q/1", &[number], 1)?;
        }
        let (mut keeper, present) = Client::connect(port, &connect)?;
        assert!(present, "{version:?}");
        for number in 0..20u8 {
            assert_eq!(keeper.payload()?, [number]);
        }
        keeper.expect_silence()?;
    }
    Ok(())
}

#[test]
fn acknowledged_messages_of_a_persistent_session_survive_kill_9() -> anyhow::Result<()> {
    let mut cluster = one()?;
    let connect = Connect::new("keeper").persistent();
    let port = cluster.nodes[0].mqtt_port();
    let (mut keeper, _) = Client::connect(port, &connect)?;
    keeper.subscribe("q/#", 2)?;
    drop(keeper);
    let mut publisher = Client::simple(port, "pub")?;
    for number in 0..50u8 {
        publisher.publish("q/1", &[number], 1 + number % 2)?;
    }
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    let (mut keeper, present) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    assert!(present);
    let mut got = Vec::new();
    for _ in 0..50 {
        got.extend(keeper.payload()?);
    }
    // Check the even and the odd messages separately, because they differ in QoS, and order is
    // guaranteed only per topic and QoS.
    for parity in 0..2 {
        let of_qos: Vec<_> = got.iter().copied().filter(|n| n % 2 == parity).collect();
        assert_eq!(of_qos, (0..50).filter(|n| n % 2 == parity).collect::<Vec<_>>());
    }
    keeper.expect_silence()
}

#[test]
fn will_is_published_on_connection_loss_but_not_on_disconnect() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    let mut watcher = Client::simple(port, "watcher")?;
    watcher.subscribe("will/#", 1)?;
    let connect = Connect::new("mortal").will("will/mortal", b"gone", 1, false);
    Client::connect(port, &connect)?.0.disconnect()?;
    drop(Client::connect(port, &connect)?.0);
    assert_eq!(watcher.payload()?, b"gone");
    watcher.expect_silence()
}

#[test]
fn one_member_of_a_shared_group_gets_each_message() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    let mut members = vec![Client::simple(port, "m1")?, Client::simple(port, "m2")?];
    for member in &mut members {
        member.subscribe("$share/g/job/+", 1)?;
    }
    let mut publisher = Client::simple(port, "pub")?;
    for number in 0..10u8 {
        publisher.publish("job/1", &[number], 1)?;
    }
    let mut got = Vec::new();
    for member in &mut members {
        for _ in 0..5 {
            got.extend(member.payload()?);
        }
        member.expect_silence()?;
    }
    got.sort_unstable();
    assert_eq!(got, (0..10).collect::<Vec<_>>());
    Ok(())
}

#[test]
fn a_second_connection_with_the_same_client_id_takes_the_session_over() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    let connect = Connect::new("twin").persistent();
    let (mut first, _) = Client::connect(port, &connect)?;
    first.subscribe("t", 1)?;
    let (mut second, present) = Client::connect(port, &connect)?;
    assert!(present);
    let last = first.expect_close(CLOSE)?;
    assert!(matches!(last.last(), Some(Packet::Disconnect { code: 0x8e, .. })), "{last:?}");
    let mut publisher = Client::simple(port, "pub")?;
    publisher.publish("t", b"x", 1)?;
    assert_eq!(second.payload()?, b"x");
    Ok(())
}

#[test]
fn properties_of_a_publish_arrive_in_order() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    let mut subscriber = Client::simple(port, "sub")?;
    subscriber.subscribe_with(&[("p", 1)], &[Property::Variable(0x0b, 7)])?;
    let mut publisher = Client::simple(port, "pub")?;
    let sent = [
        Property::Byte(0x01, 1),
        Property::Text(0x03, "text/plain".into()),
        Property::Text(0x08, "answer/here".into()),
        Property::Binary(0x09, vec![0, 1, 255]),
        Property::User("k1".into(), "v1".into()),
        Property::User("k1".into(), "v2".into()),
        Property::User("a".into(), "b".into()),
    ];
    let id = publisher.send_publish("p", b"x", 1, false, &sent)?;
    publisher.finish_publish(id, 1)?;
    let Packet::Publish { properties, .. } = subscriber.message()? else {
        anyhow::bail!("no publish")
    };
    for property in &sent {
        assert!(properties.contains(property), "{property:?} is missing in {properties:?}");
    }
    let users: Vec<_> = properties.iter().filter(|p| p.id() == 0x26).collect();
    assert_eq!(users, sent.iter().filter(|p| p.id() == 0x26).collect::<Vec<_>>());
    assert!(properties.contains(&Property::Variable(0x0b, 7)));
    Ok(())
}

#[test]
fn graceful_stop_sends_server_shutting_down_to_clients() -> anyhow::Result<()> {
    let mut cluster = one()?;
    let mut client = Client::simple(cluster.nodes[0].mqtt_port(), "c")?;
    cluster.nodes[0].stop()?;
    let last = client.expect_close(CLOSE)?;
    assert!(matches!(last.last(), Some(Packet::Disconnect { code: 0x8b, .. })), "{last:?}");
    Ok(())
}

#[test]
fn second_sigterm_ends_a_node_whose_shutdown_hangs() -> anyhow::Result<()> {
    let mut cluster = one()?;
    let node = &mut cluster.nodes[0];
    let hour = json!({ "actions": "sleep(3600000)" });
    node.rest().put("/debug/fail-points/node::stop", &hour)?.expect(204)?;
    node.signal(Signal::SIGTERM)?;
    eventually(CLOSE, || {
        anyhow::ensure!(node.log().contains("stopping"));
        Ok(())
    })?;
    node.signal(Signal::SIGTERM)?;
    let (code, log) = node.wait_exit(CLOSE)?;
    assert_eq!(code, Some(130), "{log}");
    assert!(log.contains("second signal: exiting immediately"), "{log}");
    Ok(())
}

#[test]
fn clients_cannot_use_link_topics_or_publish_to_sys_topics() -> anyhow::Result<()> {
    let cluster = one()?;
    let port = cluster.nodes[0].mqtt_port();
    let mut client = Client::simple(port, "c")?;
    // With `--dev`, clients on the same machine may subscribe to `$SYS/#`.
    let filters = ["$SYS/#", "$LINK/#", "$share/g/$LINK/#", "$LINK/cluster/route/x"];
    for (filter, code) in filters.into_iter().zip([1, 0x87, 0x87, 0x87]) {
        let codes = client.subscribe_with(&[(filter, 1)], &[])?;
        assert_eq!(codes, [code], "{filter}");
    }
    for topic in ["$SYS/x", "$LINK/cluster/route/x", "$LINK/cluster/msg/x"] {
        assert_eq!(client.publish(topic, b"x", 1)?, 0x87, "{topic}");
    }
    Ok(())
}

#[test]
fn rest_api_lists_the_node_and_requires_an_api_key() -> anyhow::Result<()> {
    let cluster = one()?;
    let rest = cluster.nodes[0].rest();
    let nodes = eventually(Duration::from_secs(10), || rest.get("/nodes")?.expect(200))?;
    let name = nodes[0]["node"].as_str().context("node has a name")?;
    assert_eq!(name, "n1@127.0.0.1");
    let stranger = cluster_tests::harness::Rest::new(cluster.nodes[0].addresses().api, "x", "y");
    assert_eq!(stranger.get("/nodes")?.status, 401);
    Ok(())
}

#[test]
fn protocol_violation_is_logged_with_the_client_id() -> anyhow::Result<()> {
    let cluster = one()?;
    let node = &cluster.nodes[0];
    let mut client = Client::simple(node.mqtt_port(), "bad-\n0")?;
    // A PUBLISH with QoS 3.
    client.send(&[0x36, 5, 0, 1, b't', 0, 1])?;
    client.expect_close(CLOSE)?;
    // Poll, because a separate thread writes the log.
    eventually(CLOSE, || {
        let log = node.log();
        let line = log.lines().find(|line| line.contains("a client broke a rule"));
        let line = line.context("no line yet")?;
        anyhow::ensure!(line.contains("bad-\\n0") && line.contains("0x81"), "{line}");
        Ok(())
    })
}

/// The node must size its file descriptor table at startup. Each time the kernel grows that table,
/// the workers that are accepting connections stall (for an RCU grace period).
#[test]
fn connection_storm_is_served_without_growing_the_fd_table() -> anyhow::Result<()> {
    let cluster = Cluster::start("storm", 1)?;
    let node = &cluster.nodes[0];
    let status = format!("/proc/{}/status", node.pid().context("the node is not running")?);
    let size = || {
        let status = std::fs::read_to_string(&status)?;
        status.lines().find(|line| line.starts_with("FDSize:")).map(str::to_owned).context("FDSize")
    };
    let before = size()?;
    let dial = |number| {
        let mut client = Client::open(node.mqtt_port(), Version::V5)?;
        client.send(&Connect::new(&format!("c{number}")).encode()).map(|()| client)
    };
    let mut storm = (0..800).map(dial).collect::<anyhow::Result<Vec<_>>>()?;
    for client in &mut storm {
        client.answer(|packet| matches!(packet, Packet::ConnAck { code: 0, .. }))?;
    }
    Client::simple(node.mqtt_port(), "late")?;
    assert_eq!(size()?, before);
    Ok(())
}
