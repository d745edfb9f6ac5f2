//! Link status: after a configuration change, with an unusable buffer, without an `inbound` rule
//! for the remote, and with a node down.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster_tests::client::{Client, Received};
use cluster_tests::harness::eventually;
use cluster_tests::harness::free_port;
use cluster_tests::harness::links::{
    ACL, SETTLE, Setup, change_link, create_link, link_becomes, link_body, linked, metrics_become,
    routes_learnt, running,
};
use serde_json::{Value, json};

fn codes(link: &Value) -> Vec<&str> {
    let warnings = link["warnings"].as_array().map_or(&[][..], Vec::as_slice);
    warnings.iter().filter_map(|warning| warning["code"].as_str()).collect()
}

// C-16: the API responds once the link has connected or failed, or after `start_timeout`.
#[test]
fn link_create_and_update_return_the_result_of_the_connection_attempt() -> anyhow::Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    let rest = a.nodes[0].rest();
    let created = rest.post("/cluster/links?style=emqx", &link_body("a", &b, &["t"]))?;
    let created = created.expect(201)?;
    assert_eq!(created["status"], "connected", "{created:#}");
    // Nothing listens on this port, so the first attempt fails before the API responds.
    let closed = free_port()?;
    let changed = change_link(&a, "b", &json!({ "server": closed.to_string() }))?;
    assert_eq!(changed["status"], "disconnected", "{changed:#}");
    // The status must give this new error as its reason, not one from the previous server.
    assert_eq!(changed["reason"]["code"], "connection_refused", "{changed:#}");
    // If the server never replies, the API responds after `start_timeout`.
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let opts = json!({ "start_timeout": "300ms" });
    let fields = json!({ "server": silent.local_addr()?.to_string(), "resource_opts": opts });
    let changed = change_link(&a, "b", &fields)?;
    assert_eq!(changed["status"], "connecting", "{changed:#}");
    let disabled = change_link(&a, "b", &json!({ "enable": false }))?;
    assert_eq!(disabled["reason"]["code"], "disabled", "{disabled:#}");
    Ok(())
}

#[test]
fn unusable_link_buffer_is_reported_and_recovers_without_a_restart() -> anyhow::Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    let folder = a.nodes[0].data_dir().join("links/b");
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join("buffer"), "in the way")?;
    let created = create_link(&a, &link_body("a", &b, &["t"]))?;
    assert_eq!(created["reason"]["code"], "buffer_unusable", "{created:#}");
    let message = created["reason"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("links/b/buffer"), "{message}");
    create_link(&b, &link_body("b", &a, &["t"]))?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("t", b"lost?", 1)?, 0x97);
    eventually(SETTLE, || {
        let alarms = a.nodes[0].rest().get("/alarms")?.expect(200)?;
        anyhow::ensure!(alarms.to_string().contains("cluster_link:b"), "{alarms:#}");
        Ok(())
    })?;
    std::fs::remove_file(folder.join("buffer"))?;
    running(&a, "b")?;
    assert_eq!(publisher.publish("t", b"kept", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"kept");
    // O-1: the latency histogram counts the message once the remote has acknowledged it.
    eventually(SETTLE, || {
        let text = a.nodes[0].rest().get("/prometheus/stats")?.text;
        let name = "spanmq_cluster_link_forward_latency_seconds";
        for line in [
            format!("{name}_bucket{{link=\"b\",le=\"+Inf\"}} 1"),
            format!("{name}_count{{link=\"b\"}} 1"),
        ] {
            anyhow::ensure!(text.contains(&line), "no {line}");
        }
        Ok(())
    })
}

// C-10, C-16: every node must be able to read the link's certificate files.
#[test]
fn link_is_refused_if_its_certificate_file_is_missing_on_a_node() -> anyhow::Result<()> {
    let a = Setup::default().start("a", 2)?;
    let folder = |at: usize| a.nodes[at].data_dir().join("../ca.pem");
    let authority = rcgen::generate_simple_self_signed(vec!["ca".to_owned()])?.cert.pem();
    std::fs::write(folder(0), &authority)?;
    // Each node has its own working directory, so the relative path names a different file on each.
    let ssl = json!({ "enable": true, "cacertfile": "ca.pem" });
    let body = json!({ "name": "b", "server": "127.0.0.1:1", "topics": [], "ssl": ssl });
    let rest = a.nodes[0].rest();
    let refused = rest.post("/cluster/links", &body)?;
    assert_eq!(refused.status, 400, "{}", refused.text);
    for word in ["bad_ssl_config", "n2@127.0.0.1", "ca.pem"] {
        assert!(refused.text.contains(word), "{}", refused.text);
    }
    std::fs::write(folder(1), &authority)?;
    rest.post("/cluster/links", &body)?.expect(201)?;
    Ok(())
}

// without an `inbound` rule, the link warns and suggests one.
#[test]
fn link_without_an_inbound_rule_warns_and_suggests_a_working_one() -> anyhow::Result<()> {
    let (a, _b) = linked(&Setup::default(), 1, 1, &["t"])?;
    let link = link_becomes(&a, "b", |link| codes(link).contains(&"peer_not_bound"))?;
    let warning = &link["warnings"][0];
    let advice = warning["advice"].as_str().unwrap_or_default();
    let rule = advice.find('{').map(|at| &advice[at..]).unwrap_or_default();
    let rule: Value = serde_json::from_str(rule)?;
    // The suggested rule, applied unchanged, clears the warning and still admits the remote.
    change_link(&a, "b", &rule)?;
    link_becomes(&a, "b", |link| codes(link).is_empty() && link["status"] == "running")?;
    Ok(())
}

#[test]
fn node_outage_makes_link_status_inconsistent_but_metrics_stay_available() -> anyhow::Result<()> {
    let (mut a, _b) = linked(&Setup::default(), 3, 1, &["t"])?;
    a.nodes[2].kill();
    let gone = a.nodes[2].options.name.clone();
    let link = link_becomes(&a, "b", |link| link["status"] == "inconsistent")?;
    let rows = link["node_status"].as_array().cloned().unwrap_or_default();
    let row = rows.iter().find(|row| row["node"] == *gone);
    let row = row.ok_or_else(|| anyhow::anyhow!("{link:#}"))?;
    assert_eq!(row["reason"]["code"], "node_unreachable", "{link:#}");
    let others = rows.iter().filter(|row| row["node"] != *gone);
    assert!(others.clone().count() == 2 && others.clone().all(|row| row["status"] == "running"));
    let metrics = a.nodes[0].rest().get("/cluster/links/b/metrics")?.expect(200)?;
    assert_eq!(metrics["node_metrics"].as_array().map(Vec::len), Some(3), "{metrics:#}");
    a.nodes[2].start()?;
    running(&a, "b")
}

#[test]
fn both_rest_api_styles_store_the_same_link_and_list_in_creation_order() -> anyhow::Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    let rest = a.nodes[0].rest();
    let body = |name: &str| {
        let mut body = link_body("a", &b, &["x/#", "y"]);
        body["name"] = json!(name);
        body["clientid"] = json!(format!("clink-a-{name}-"));
        body
    };
    rest.post("/cluster/links", &body("m"))?.expect(201)?;
    rest.put("/cluster/links", &body("d"))?.expect(201)?;
    rest.put("/cluster/links", &body("z"))?.expect(201)?;
    let changed = json!({ "topics": ["z/#"], "pool_size": 3 });
    change_link(&a, "m", &changed)?;
    let mut whole = body("d");
    whole["topics"] = changed["topics"].clone();
    whole["pool_size"] = changed["pool_size"].clone();
    rest.put("/cluster/links/d", &whole)?.expect(200)?;
    let (emqx, document) = (
        rest.get("/cluster/links/link/m")?.expect(200)?,
        rest.get("/cluster/links/d")?.expect(200)?,
    );
    // Skip the fields that depend on the link's name or change over time.
    let own = [
        "name",
        "clientid",
        "revision",
        "status",
        "replication_status",
        "node_status",
        "reason",
        "since",
        "warnings",
    ];
    for (field, value) in emqx.as_object().into_iter().flatten() {
        if !own.contains(&field.as_str()) {
            assert_eq!(value, &document[field], "{field}");
        }
    }
    for style in ["/cluster/links", "/cluster/links?style=emqx"] {
        let list = rest.get(style)?.expect(200)?;
        let names: Vec<_> =
            list.as_array().into_iter().flatten().map(|link| link["name"].clone()).collect();
        assert_eq!(names, ["m", "d", "z"], "{style}");
    }
    Ok(())
}

#[test]
fn leader_crash_during_link_update_and_route_sync_leaves_consistent_state() -> anyhow::Result<()> {
    const FILTERS: u64 = 2_000;
    let (mut a, b) = linked(&Setup::default(), 3, 1, &["t/#"])?;
    let dies = a.leader()?;
    let asked = (dies + 1) % 3;
    // Kill the leader while the remote is still sending its full set of routes.
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "many")?;
    for number in 0..FILTERS {
        subscriber.subscribe(&format!("t/{number}"), 1)?;
        if number == FILTERS / 2 {
            change_link(&b, "a", &json!({ "topics": ["t/#", "u/#"] }))?;
            a.nodes[dies].kill();
        }
    }
    // Update the link while the leader is dead. Whatever the response, all nodes must then agree on
    // either the old or the new configuration.
    let rest = a.nodes[asked].rest();
    let mut body = rest.get("/cluster/links/link/b?consistency=local")?.expect(200)?;
    body["topics"] = json!(["t/#", "v/#"]);
    let answer = rest.put("/cluster/links/link/b", &body)?;
    a.leader()?;
    eventually(SETTLE, || {
        let read = |at: usize| a.nodes[at].rest().get("/cluster/links/link/b")?.expect(200);
        let (one, two) = (read(asked)?, read((dies + 2) % 3)?);
        anyhow::ensure!(one["revision"] == two["revision"] && one["topics"] == two["topics"]);
        if answer.status == 200 {
            anyhow::ensure!(one["topics"] == json!(["t/#", "v/#"]), "{one:#}");
        }
        Ok(())
    })?;
    a.nodes[dies].start()?;
    running(&a, "b")?;
    for node in &a.nodes {
        routes_learnt(node, "b", FILTERS)?;
    }
    let mut publisher = Client::simple(a.nodes[dies].mqtt_port(), "pub")?;
    for number in [0, FILTERS / 2, FILTERS - 1] {
        assert_eq!(publisher.publish(&format!("t/{number}"), b"x", 1)?, 0);
        assert_eq!(subscriber.payload()?, b"x");
    }
    subscriber.expect_silence()
}

// W-11: a stored incarnation one hour in the future simulates a clock that was set back.
#[test]
fn link_reconnects_after_the_node_clock_is_set_back() -> anyhow::Result<()> {
    let (mut a, b) = linked(&Setup::default(), 1, 1, &["t"])?;
    let file = a.nodes[0].data_dir().join("links/incarnations");
    a.nodes[0].kill();
    let hour_ahead = SystemTime::now() + Duration::from_secs(3_600);
    let ahead = u64::try_from(hour_ahead.duration_since(UNIX_EPOCH)?.as_millis())?;
    let text = std::fs::read_to_string(&file)?;
    let ahead_of = |line: &str| {
        let link = line.split_once(' ').map_or("", |(_, link)| link);
        format!("{ahead} {link}\n")
    };
    std::fs::write(&file, text.lines().map(ahead_of).collect::<String>())?;
    a.nodes[0].start()?;
    running(&a, "b")?;
    // Restart again. The clock is still an hour behind the incarnation that the remote has seen.
    a.nodes[0].kill();
    a.nodes[0].start()?;
    running(&a, "b")?;
    let mut subscriber = Client::simple(a.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t", 1)?;
    routes_learnt(&b.nodes[0], "a", 1)?;
    let mut publisher = Client::simple(b.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("t", b"back", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"back");
    Ok(())
}

// O-2: each node publishes link status and metrics below `$SYS/brokers/NODE/links/`.
#[test]
fn link_status_is_published_on_sys_topics_also_to_late_subscribers() -> anyhow::Result<()> {
    let acl =
        format!("{{allow, {{clientid, {{re, \"^monitor\"}}}}, subscribe, [\"$SYS/#\"]}}.\n{ACL}");
    let setup = Setup::default().file("acl.conf", &acl).config("sys_topics.sys_msg_interval = 1s");
    let (a, _b) = linked(&setup, 1, 1, &["t"])?;
    let node = a.nodes[0].options.name.clone();
    let filter = format!("$SYS/brokers/{node}/links/b/+");
    let subscriber = |client_id| -> anyhow::Result<Client> {
        let mut client = Client::simple(a.nodes[0].mqtt_port(), client_id)?;
        client.subscribe(&filter, 0).map(|_| client)
    };
    let value = |it: &Received| serde_json::from_slice::<Value>(&it.payload).unwrap_or_default();
    let mut monitor = subscriber("monitor")?;
    // The topic follows the link's status by up to a second.
    await_message(&mut monitor, "/status", |it| value(it)["status"] == "connected")?;

    // A value that is published during the SUBSCRIBE replaces the stored one, so try again then.
    let (mut late, stored) = eventually(SETTLE, || {
        let mut late = subscriber("monitor-late")?;
        let first = await_message(&mut late, "/status", |_| true)?;
        anyhow::ensure!(first.retain, "{first:?}");
        Ok((late, first))
    })?;
    assert_eq!(value(&stored)["status"], "connected");
    let metrics = await_message(&mut late, "/metrics", |_| true)?;
    assert_eq!(value(&metrics)["forwarding"]["matched"], 0);

    change_link(&a, "b", &json!({ "enable": false }))?;
    await_message(&mut monitor, "/status", |it| value(it)["status"] == "disconnected")?;
    a.nodes[0].rest().delete("/cluster/links/link/b")?.expect(204)?;
    await_message(&mut monitor, "/status", |it| it.payload.is_empty()).map(drop)
}

/// Reads messages until a wanted one arrives whose topic ends with `suffix`.
fn await_message(
    client: &mut Client,
    suffix: &str,
    is_wanted: impl Fn(&Received) -> bool,
) -> anyhow::Result<Received> {
    eventually(SETTLE, || {
        let message = client.received()?;
        anyhow::ensure!(message.topic.ends_with(suffix) && is_wanted(&message), "{message:?}");
        Ok(message)
    })
}

// Covers the buffer and latency metrics of a link, and its event list.
#[test]
fn link_backlog_latency_and_events_are_gathered_from_all_nodes() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 2, 1, &["t"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t", 1)?;
    routes_learnt(&a.nodes[1], "b", 1)?;
    let rest = a.nodes[0].rest();
    rest.post("/cluster/links/link/b/pause", &json!({}))?.expect(200)?;
    // Wait until the second node has paused the link, so that it buffers the next message. The
    // metrics are then read from the first node.
    eventually(SETTLE, || {
        let paused = a.nodes[1].rest().get("/cluster/links/b?consistency=local")?.expect(200)?;
        anyhow::ensure!(paused["paused"] == true, "{paused:#}");
        Ok(())
    })?;
    let mut publisher = Client::simple(a.nodes[1].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("t", &[b'x'; 1000], 1)?, 0);
    let buffered = metrics_become(&a.nodes[0], "b", |m| m["buffer"]["messages"] == 1)?;
    assert!(buffered["buffer"]["bytes"].as_u64() >= Some(200), "{buffered:#}");
    assert!(buffered["buffer"]["oldest_at_ms"].is_u64(), "{buffered:#}");
    rest.post("/cluster/links/link/b/resume", &json!({}))?.expect(200)?;
    assert_eq!(subscriber.payload()?.len(), 1000);
    let done = metrics_become(&a.nodes[0], "b", |m| m["buffer"]["messages"] == 0)?;
    assert_eq!(done["forwarding"]["latency_us"]["count"], 1, "{done:#}");
    assert!(done["forwarding"]["latency_us"]["p50"].as_u64() > Some(0), "{done:#}");
    assert!(done["buffer"].get("oldest_at_ms").is_none(), "{done:#}");
    let events = rest.get("/cluster/links/link/b/events")?.expect(200)?;
    let events = events.as_array().cloned().unwrap_or_default();
    let from = |node: &str| events.iter().any(|event| event["node"] == node);
    assert!(a.nodes.iter().all(|node| from(&node.options.name)), "{events:?}");
    assert!(events.is_sorted_by(|a, b| a["at"].as_str() <= b["at"].as_str()), "{events:?}");
    Ok(())
}
