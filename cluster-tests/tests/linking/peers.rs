//! Links with a simulation of each supported EMQX release, as both upstream and downstream.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster_tests::client::{Client, Connect, Packet, Property};
use cluster_tests::harness::links::{
    SETTLE, Setup, change_link, create_link, link_becomes, linked, routes_learnt,
};
use cluster_tests::harness::{Cluster, Fault, FaultProxy, eventually};
use cluster_tests::simulator::{Downstream, InitReply, Profile, Seen, Upstream};
use serde_json::{Value, json};
use spanmq_link_protocol::message::{
    COMPACT_OFFER, InitResult, MessageProperties, MessageRecord, Publisher, Qos, RouteOp, Sender,
};

/// Waits until the simulated remote has accepted our link. The simulation does not connect back, so
/// the overall link status is `running` only briefly.
fn accepted(us: &Cluster, remote: &str) -> anyhow::Result<()> {
    let is_up = |node: &Value| {
        // Accept the reason `remote_silent` too: the remote has accepted the link, but has not
        // connected back.
        node["replication_status"] == "online" || node["reason"]["code"] == "remote_silent"
    };
    link_becomes(us, remote, |link| {
        link["node_status"].as_array().is_some_and(|n| n.iter().all(is_up))
    })
    .map(|_| ())
}

/// Starts our cluster with one link per simulated EMQX release, each with its own topics.
fn cluster_with_remotes(setup: &Setup) -> anyhow::Result<(Cluster, Vec<Upstream>)> {
    let us = setup.start("us", 1)?;
    let mut remotes = Vec::new();
    for profile in Profile::ALL {
        let remote = Upstream::start(profile.name(), profile)?;
        let body = json!({
            "name": profile.name(),
            "server": remote.address().to_string(),
            "clientid": format!("clink-us-{}-", profile.name()),
            "topics": [format!("{}/#", profile.name()), "both/+"],
            "pool_size": 1,
        });
        create_link(&us, &body)?;
        remotes.push(remote);
    }
    for profile in Profile::ALL {
        accepted(&us, profile.name())?;
    }
    Ok((us, remotes))
}

fn record(topic: &str, number: u8, qos: Qos) -> MessageRecord {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut id = [number; 16];
    id[..8].copy_from_slice(&rand::random::<u64>().to_be_bytes());
    MessageRecord {
        id,
        qos,
        from: Sender::Client("pub-at-remote".into()),
        retain: false,
        dup: false,
        topic: topic.into(),
        payload: vec![number; 300].into(),
        timestamp_ms: i64::try_from(since.as_millis()).unwrap_or(i64::MAX),
        publisher: Publisher { protocol_version: Some(5), ..Publisher::default() },
        properties: MessageProperties::default(),
    }
}

const TTL: Duration = Duration::from_secs(6);

/// Waits until the remote knows the route of `<profile>/+`.
fn wait_for_route(profile: Profile, remote: &Upstream) -> anyhow::Result<Seen> {
    let filter = format!("{}/+", profile.name());
    let route = (filter.clone(), filter);
    eventually(SETTLE, || {
        let seen = remote.seen();
        anyhow::ensure!(seen.routes.contains(&route), "{profile:?}: {seen:?}");
        Ok(seen)
    })
}

// EMQX is the upstream: it receives our routes and forwards messages to us.
#[test]
fn each_emqx_release_as_upstream_receives_our_routes_also_after_a_restart() -> anyhow::Result<()> {
    let (us, remotes) = cluster_with_remotes(&Setup::short_ttl(TTL))?;
    let mut subscriber = Client::simple(us.nodes[0].mqtt_port(), "sub")?;
    for (profile, remote) in Profile::ALL.into_iter().zip(&remotes) {
        let filter = format!("{}/+", profile.name());
        subscriber.subscribe(&filter, 2)?;
        let seen = wait_for_route(profile, remote)?;
        assert_eq!(seen.errors, [""; 0], "{profile:?}");
        assert_eq!(seen.handshakes[0].2, profile.name());
        assert!(seen.clients.iter().all(|(_, clean)| *clean), "{seen:?}");
    }
    // Make the remotes forget all routes, as in a restart. Pause first, because some EMQX releases
    // never ask for the routes again: we resend them only if nothing was acknowledged for over a
    // heartbeat interval (W-22).
    std::thread::sleep(TTL / 2);
    remotes.iter().for_each(Upstream::forget);
    for (profile, remote) in Profile::ALL.into_iter().zip(&remotes) {
        let seen = wait_for_route(profile, remote)?;
        // Expect at least two handshakes, not exactly two, because a slow machine may cause more.
        let mut runs: Vec<_> = seen.handshakes.iter().map(|handshake| &handshake.1).collect();
        assert!(runs.len() >= 2, "{profile:?}");
        runs.dedup();
        assert_eq!(runs.len(), 1, "{profile:?}: one incarnation");
    }
    for profile in Profile::ALL {
        accepted(&us, profile.name())?;
    }
    Ok(())
}

// EMQX is the downstream: it sends its routes and we forward to it. It also forwards to us.
#[test]
fn each_emqx_release_as_downstream_exchanges_routes_and_messages() -> anyhow::Result<()> {
    let (us, remotes) = cluster_with_remotes(&Setup::default())?;
    let port = us.nodes[0].mqtt_port();
    let mut subscriber = Client::simple(port, "sub")?;
    subscriber.subscribe("#", 2)?;
    let accepted = |need_bootstrap| InitReply::Result(InitResult::Accepted { need_bootstrap });
    for (profile, remote) in Profile::ALL.into_iter().zip(&remotes) {
        let name = profile.name();
        let mut peer = Downstream::connect(profile, port, name, "us")?;
        // Only the first handshake asks the remote for its full set of routes (W-13).
        assert_eq!(peer.handshake(1_000)?, accepted(true), "{profile:?}");
        if profile.repeats_handshake() {
            assert_eq!(peer.handshake(1_000)?, accepted(false), "on the same connection");
        }
        assert!(peer.subscribe(&["want/1", "want/2"], "want/+")? < 0x80);
        peer.heartbeat()?;
        let routes = if profile == Profile::P1 { 1 } else { 2 };
        routes_learnt(&us.nodes[0], name, routes)?;

        // We forward one copy, however many of the remote's routes match.
        let mut publisher = Client::simple(port, "pub")?;
        assert_eq!(publisher.publish("want/1", name.as_bytes(), 2)?, 0);
        let (message, hop_qos) = eventually(SETTLE, || {
            let mine =
                remote.seen().messages.into_iter().find(|(m, _)| m.payload == name.as_bytes());
            mine.ok_or_else(|| anyhow::anyhow!("nothing came"))
        })?;
        assert_eq!((&*message.topic, message.qos, hop_qos), ("want/1", Qos::ExactlyOnce, 1));
        assert_eq!(message.from.as_str(), "pub");
        assert_eq!(subscriber.payload()?, name.as_bytes());

        // Forward a QoS 2 message twice. It must arrive once at QoS 2, whatever the link's QoS.
        let topic = format!("{name}/news");
        let news = record(&topic, 7, Qos::ExactlyOnce);
        let unwanted = record("elsewhere", 8, Qos::AtLeastOnce);
        let codes = peer.forward(&[news.clone(), news, unwanted])?;
        assert_eq!(codes, [0x00, 0x00, 0x10], "{profile:?}");
        match subscriber.message()? {
            Packet::Publish { topic: got, qos: 2, payload, .. } => {
                assert_eq!((got, payload), (topic, vec![7; 300]));
            }
            other => anyhow::bail!("{profile:?}: {other:?}"),
        }

        // The remote reconnects with the same incarnation, then a newer one, then an older one.
        peer = Downstream::connect(profile, port, name, "us")?;
        assert_eq!(peer.handshake(1_000)?, accepted(false), "{profile:?}");
        assert!(peer.routes(vec![RouteOp::delete("want/2", "want/+")])? < 0x80);
        peer = Downstream::connect(profile, port, name, "us")?;
        assert_eq!(peer.handshake(2_000)?, accepted(true), "{profile:?}");
        peer = Downstream::connect(profile, port, name, "us")?;
        assert_eq!(peer.handshake(1_500)?, InitReply::Disconnected(0x83), "{profile:?}");

        // Malformed control messages close only their own connection (W-25).
        for garbage in [&b"\x83\x61\x01"[..], b"", b"\x83\x50\x7f\xff\xff\xff\x78\x9c\x03"] {
            peer = Downstream::connect(profile, port, name, "us")?;
            peer.handshake(3_000)?;
            assert_eq!(peer.send_garbage(garbage)?, 0x83, "{profile:?} {garbage:?}");
        }
    }
    subscriber.expect_silence()
}

// EMQX limits a route batch only by its number of routes. Long filters compress well, so one small
// packet can expand beyond the size limit of a Raft entry.
#[test]
fn a_route_batch_larger_than_a_raft_entry_is_applied_in_order() -> anyhow::Result<()> {
    let setup = Setup { config: "links.routes_max = 1500".into(), ..Setup::default() };
    let (us, _remotes) = cluster_with_remotes(&setup)?;
    let (node, profile) = (&us.nodes[0], Profile::P1);
    let mut peer = Downstream::connect(profile, node.mqtt_port(), profile.name(), "us")?;
    peer.handshake(1_000)?;
    let filters: Vec<_> = (0..1_000).map(|n| format!("{n}/{}", "x".repeat(4_500))).collect();
    let mut ops: Vec<_> = filters.iter().map(|filter| RouteOp::add(filter, filter)).collect();
    ops.push(RouteOp::delete(&filters[0], &filters[0]));
    assert!(peer.compressed_routes(ops)? < 0x80);
    routes_learnt(node, profile.name(), 999)?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    assert_eq!(publisher.publish(&filters[0], b"deleted", 1)?, 0x10);
    assert_eq!(publisher.publish(&filters[999], b"wanted", 1)?, 0);

    // A batch that exceeds `routes_max` is refused, but the routes stored before the limit was
    // reached stay.
    let more: Vec<_> = filters.iter().map(|filter| format!("more/{filter}")).collect();
    assert_eq!(peer.compressed_routes(more.iter().map(|it| RouteOp::add(it, it)).collect())?, 0x97);
    assert_eq!(publisher.publish(&more[0], b"stored", 1)?, 0);
    assert_eq!(publisher.publish(&more[999], b"refused", 1)?, 0x10);
    Ok(())
}

// SpanMQ clusters exchange a compact message format that EMQX cannot read
// (`message::COMPACT_OFFER`), so buffered messages must be converted.
#[test]
fn messages_buffered_for_a_spanmq_remote_arrive_after_the_link_is_pointed_at_emqx()
-> anyhow::Result<()> {
    let (us, mut eu) = linked(&Setup::default(), 1, 1, &["t/#"])?;
    let port = us.nodes[0].mqtt_port();
    let mut subscriber = Client::simple(eu.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t/#", 1)?;
    routes_learnt(&us.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(port, "pub")?;
    publisher.publish("t/1", b"1", 1)?;
    assert_eq!(subscriber.payload()?, b"1");
    eu.nodes[0].kill();
    for number in 2..=9_u8 {
        assert_eq!(publisher.publish("t/1", number.to_string().as_bytes(), 1)?, 0);
    }
    let remote = Upstream::start("b", Profile::P6)?;
    change_link(&us, "b", &json!({"server": remote.address().to_string()}))?;
    let came = eventually(SETTLE, || {
        let messages = remote.seen().messages;
        anyhow::ensure!(messages.len() >= 8, "{messages:?}");
        Ok(messages)
    })?;
    // Skip message 1, which is resent if the remote was killed before it acknowledged it.
    let payloads = came.iter().map(|(message, _)| message.payload.clone());
    let payloads: Vec<_> = payloads.skip_while(|payload| payload == "1").collect();
    assert_eq!(payloads, (2..=9).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!(remote.seen().errors, [""; 0]);
    Ok(())
}

// The compact format is offered in a CONNACK user property, which ordinary clients must not get.
#[test]
fn connack_offers_the_compact_format_only_to_a_links_message_connections() -> anyhow::Result<()> {
    let us = Setup::default().start("us", 1)?;
    let offers = |client_id: &str| -> anyhow::Result<bool> {
        let (_, answer) = Client::try_connect(us.nodes[0].mqtt_port(), &Connect::new(client_id))?;
        let Packet::ConnAck { code: 0, properties, .. } = answer else {
            anyhow::bail!("{answer:?}");
        };
        let (name, value) = COMPACT_OFFER;
        Ok(properties.contains(&Property::User(name.into(), value.into())))
    };
    assert!(offers("clink-eu-:msg:00000000:1")?);
    assert!(!offers("clink-eu-:routesync:00000000")? && !offers("sensor-7")?);
    Ok(())
}

// W-21: the remote's cluster name differs from the name of the link.
#[test]
fn mismatch_between_link_name_and_remote_cluster_name_is_reported() -> anyhow::Result<()> {
    let us = Setup::default().start("us", 1)?;
    let remote = Upstream::start("its-real-name", Profile::P5)?;
    let server = remote.address().to_string();
    create_link(&us, &json!({"name": "eu", "server": server, "topics": ["#"], "pool_size": 1}))?;
    let link =
        link_becomes(&us, "eu", |link| link["reason"]["code"] == "bad_remote_cluster_link_name")?;
    assert_eq!(link["replication_status"], "rejected");
    // The reverse case: an incoming handshake is addressed to another cluster name.
    let port = us.nodes[0].mqtt_port();
    let mut peer = Downstream::connect(Profile::P5, port, "eu", "somebody-else")?;
    let refused = |reason: &str| InitReply::Result(InitResult::Refused { reason: reason.into() });
    assert_eq!(peer.handshake(1)?, refused("bad_remote_cluster_link_name"));
    let mut stranger = Downstream::connect(Profile::P5, port, "nobody", "us")?;
    assert_eq!(stranger.handshake(1)?, refused("unknown_cluster"));
    Ok(())
}

/// Erlang terms with huge declared lengths, deep nesting or a decompression bomb, and garbage.
fn hostile() -> Vec<Vec<u8>> {
    let mut bomb = record("t/x", 1, Qos::AtLeastOnce);
    bomb.payload = vec![0; 48 << 20].into();
    let nested = [&[131][..], &[104, 1].repeat(200_000)].concat();
    let counts = [104, 105, 108, 109, 116].map(|tag| [&[131, tag][..], &[0xff; 8]].concat());
    let mut all = vec![
        bomb.encode_compressed(true).to_vec(),
        nested,
        b"\x83\x50\xff\xff\xff\xff\x78\x9c\x03\x00".to_vec(),
        vec![131],
        Vec::new(),
        vec![0xff; 500_000],
    ];
    all.extend(counts);
    all
}

// W-25, W-40: invalid payloads on both the route topic and the message topic.
#[test]
fn hostile_link_payloads_are_rejected_with_bounded_memory() -> anyhow::Result<()> {
    let us = Setup::default().start("us", 1)?;
    create_link(&us, &json!({"name": "eu", "server": "127.0.0.1:1", "topics": ["t/#"]}))?;
    let port = us.nodes[0].mqtt_port();
    let pid = us.nodes[0].pid().unwrap_or_default();
    let resident_kb = || -> anyhow::Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        Ok(line.unwrap_or_default().trim().trim_end_matches(" kB").parse()?)
    };
    let before = resident_kb()?;
    let mut forwarder = Client::simple(port, "clink-eu-:msg:00000000:1")?;
    for _ in 0..5 {
        for payload in hostile() {
            // An empty carrier is a check of this half (W-37).
            let expected = if payload.is_empty() { 0 } else { 0x10 };
            assert_eq!(forwarder.publish("$LINK/cluster/msg/eu", &payload, 1)?, expected);
            let mut peer = Downstream::connect(Profile::P6, port, "eu", "us")?;
            peer.handshake(1_000)?;
            assert_eq!(peer.send_garbage(&payload)?, 0x83);
        }
    }
    // Check the growth of peak memory. Expanding even one decompression bomb would add 48 MB.
    let grown = resident_kb()? - before;
    assert!(grown < 30_000, "{grown} kB more");
    link_becomes(&us, "eu", |link| link["warnings"].to_string().contains("inbound_unusable"))?;
    eventually(SETTLE, || {
        us.nodes[0].rest().get("/alarms")?.expect_text(200, "cluster_link_rejected:eu")
    })
}

// W-43, O-6: the remote's clock is an hour behind or ahead of ours.
#[test]
fn messages_from_a_remote_with_clock_skew_expire_by_their_timestamps() -> anyhow::Result<()> {
    const HOUR_MS: i64 = 3_600_000;
    let us = Setup::default().start("us", 1)?;
    // Only the inbound direction is tested, so nothing listens at the link's server address.
    create_link(&us, &json!({"name": "eu", "server": "127.0.0.1:1", "topics": ["t/#"]}))?;
    let port = us.nodes[0].mqtt_port();
    let mut subscriber = Client::simple(port, "sub")?;
    subscriber.subscribe("t/#", 1)?;
    let mut peer = Downstream::connect(Profile::P6, port, "eu", "us")?;
    let accepted = InitReply::Result(InitResult::Accepted { need_bootstrap: true });
    assert_eq!(peer.handshake(1_000)?, accepted);
    let at = |number, shift_ms: i64, expiry_s| {
        let mut record = record("t/x", number, Qos::AtLeastOnce);
        record.timestamp_ms += shift_ms;
        record.properties.message_expiry_interval_s = expiry_s;
        record
    };
    peer.forward(&[
        at(1, -HOUR_MS, None),
        at(2, HOUR_MS, None),
        // This message is dropped: the remote's clock is behind, so by ours it expired long ago.
        at(3, -HOUR_MS, Some(60)),
        at(4, HOUR_MS, Some(60)),
        at(5, 0, Some(60)),
    ])?;
    for number in [1, 2, 4, 5] {
        assert_eq!(subscriber.payload()?[0], number);
    }
    subscriber.expect_silence()
}

// W-5: one server supports only MQTT 3.1.1, and the other closes the connection without a reply.
#[test]
fn link_to_a_server_without_mqtt_5_reports_the_reason() -> anyhow::Result<()> {
    let us = Setup::default().start("us", 1)?;
    let answers =
        [("old", &[0x20, 2, 0, 1][..], "peer_not_mqtt5"), ("mute", &[], "connection_lost")];
    for (name, answer, reason) in answers {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let server = listener.local_addr()?.to_string();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let _ = std::io::Read::read(&mut client, &mut [0; 1024]);
                let _ = std::io::Write::write_all(&mut client, answer);
            }
        });
        let body = json!({"name": name, "server": server, "topics": [], "clientid": name});
        create_link(&us, &body)?;
        link_becomes(&us, name, |link| link["reason"]["code"] == reason)?;
    }
    Ok(())
}

#[test]
fn adding_connections_to_a_link_under_load_repeats_no_message() -> anyhow::Result<()> {
    const PUBLISHERS: usize = 40;
    let us = Setup::default().start("us", 1)?;
    let (node, profile) = (&us.nodes[0], Profile::P6);
    let name = profile.name();
    // The remote's small Receive Maximum and the long round trip make the link add connections.
    let remote = Upstream::start(name, profile)?;
    let line = FaultProxy::start(remote.address())?;
    line.set(Fault { delay: Duration::from_millis(40), ..Fault::default() });
    create_link(&us, &json!({ "name": name, "server": line.address().to_string(), "topics": [] }))?;
    let mut peer = Downstream::connect(profile, node.mqtt_port(), name, "us")?;
    peer.handshake(1_000)?;
    peer.subscribe(&["want/1"], "want/+")?;
    routes_learnt(node, name, 1)?;

    let connect = |number| Client::simple(node.mqtt_port(), &format!("device-{number}"));
    let mut publishers = (0..PUBLISHERS).map(connect).collect::<Result<Vec<_>, _>>()?;
    let mut sent = Vec::new();
    let mut publish_rounds = |rounds: usize| -> anyhow::Result<()> {
        for index in 0..rounds * PUBLISHERS {
            let payload = format!("{:08}", sent.len()).into_bytes();
            assert_eq!(publishers[index % PUBLISHERS].publish("want/1", &payload, 1)?, 0);
            sent.push(payload);
        }
        peer.heartbeat()
    };
    eventually(SETTLE, || {
        publish_rounds(20)?;
        anyhow::ensure!(node.log().contains("increasing the number of connections"));
        Ok(())
    })?;
    publish_rounds(20)?;

    let mut received = eventually(SETTLE, || {
        let messages = remote.seen().messages;
        anyhow::ensure!(messages.len() >= sent.len(), "{} of {}", messages.len(), sent.len());
        Ok(messages.iter().map(|(message, _)| message.payload.to_vec()).collect::<Vec<_>>())
    })?;
    received.sort();
    assert!(received == sent, "{} messages arrived for {} sent", received.len(), sent.len());
    Ok(())
}
