//! `spanmq trace` and `/traces` in linked clusters.

use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::{
    ACL, Setup, change_link, create_link, link_becomes, link_body, linked, routes_learnt, running,
};
use cluster_tests::harness::{
    API_KEY, API_SECRET, Cluster, Node, WAIT_TIMEOUT, binary, eventually, on_node,
};
use serde_json::{Value, json};

/// The property Message Expiry Interval.
pub(crate) const EXPIRY: u8 = 0x02;

/// A trace that is read through one node.
pub(crate) struct Trace<'a> {
    node: &'a Node,
    path: String,
}

impl<'a> Trace<'a> {
    /// Starts a trace, and waits until its only remote has the status `remote`.
    pub(crate) fn start(node: &'a Node, body: &Value, remote: &str) -> Result<Self> {
        let started = node.rest().post("/traces", body)?.expect(201)?;
        let id = started["trace"]["id"].as_str().context("no ID")?;
        let trace = Self { node, path: format!("/traces/{id}") };
        trace
            .becomes(|page| page["remotes"][0]["status"].as_str().unwrap_or_default() == remote)?;
        Ok(trace)
    }

    pub(crate) fn becomes(&self, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        eventually(WAIT_TIMEOUT, || {
            let page = self.node.rest().get(&self.path)?.expect(200)?;
            ensure!(wanted(&page), "{page:#}");
            Ok(page)
        })
    }

    /// Waits until every node of `remote` records. The status `tracing` says so only of the first.
    pub(crate) fn reaches_all_of(&self, remote: &Cluster) -> Result<()> {
        Trace { node: &remote.nodes[0], path: self.path.clone() }
            .becomes(|page| page["unreachable"] == json!([]))
            .map(drop)
    }

    /// Waits for an event in `cluster` whose text begins with `text`, and returns it.
    pub(crate) fn step(&self, cluster: &str, text: &str) -> Result<Value> {
        let find = |page: &Value| {
            let is_it = |it: &&Value| {
                it["cluster"] == cluster
                    && it["text"].as_str().is_some_and(|it| it.starts_with(text))
            };
            page["data"].as_array()?.iter().find(is_it).cloned()
        };
        let page = self.becomes(|page| find(page).is_some()).with_context(|| text.to_owned())?;
        find(&page).context("no step")
    }
}

fn allow_trace(at: &Cluster, link: &str) -> Result<()> {
    change_link(at, link, &json!({ "allow_trace": true })).map(drop)
}

/// Subscribes with a persistent session, and disconnects.
fn offline_subscriber(node: &Node, id: &str, filter: &str) -> Result<()> {
    let (mut client, _) = Client::connect(node.mqtt_port(), &Connect::new(id).persistent())?;
    client.subscribe(filter, 1)?;
    client.disconnect()
}

#[test]
fn one_command_names_six_causes_of_missing_messages_in_two_clusters() -> Result<()> {
    let rules = format!("{{deny, all, publish, [\"fleet/secret\"]}}.\n{ACL}");
    let setup = Setup::default()
        .file("acl.conf", &rules)
        .config("mqtt.max_mqueue_len = 2, limits.session_stored_messages = 2");
    let (a, b) = linked(&setup, 3, 3, &["fleet/#"])?;
    allow_trace(&b, "a")?;
    let mut service = Client::simple(b.nodes[1].mqtt_port(), "service")?;
    for filter in ["fleet/position", "fleet/image", "depot/door"] {
        service.subscribe(filter, 1)?;
    }
    offline_subscriber(&b.nodes[2], "archive", "fleet/log")?;
    offline_subscriber(&b.nodes[2], "planner", "fleet/route")?;
    a.nodes.iter().try_for_each(|node| routes_learnt(node, "b", 4))?;

    let (output, api) = (tempfile::NamedTempFile::new()?, a.nodes[2].addresses().api);
    let command = Command::new(binary()?)
        .args(["trace", "--client", "truck", "--duration", "3m"])
        .env_clear()
        .env("SPANMQ_API", format!("http://{api}"))
        .envs([("SPANMQ_API_KEY", API_KEY), ("SPANMQ_API_SECRET", API_SECRET)])
        .stdout(output.reopen()?)
        .stderr(Stdio::piped())
        .spawn()?;
    let id = eventually(WAIT_TIMEOUT, || {
        let all = a.nodes[1].rest().get("/traces")?.expect(200)?;
        Ok(all[0]["id"].as_str().context("no trace yet")?.to_owned())
    })?;
    let trace = Trace { node: &a.nodes[1], path: format!("/traces/{id}") };
    trace.becomes(|page| page["remotes"][0]["status"] == "tracing")?;
    trace.reaches_all_of(&b)?;
    plant_six_causes(&a, &b, &trace)?;
    for (cluster, topic, text) in [
        ("a", "fleet/secret", "denied for truck: "),
        ("a", "fleet/positon", "no subscriber here, and no link or site wants it"),
        ("b", "depot/door", "it has a subscriber here, but the link's topics exclude it"),
        ("a", "fleet/image", "the link's volume cap is used up"),
        ("b", "fleet/route", "dropped for planner: it has expired"),
        ("b", "fleet/log", "dropped for archive: its queue is full"),
        ("b", "fleet/position", "delivered to service"),
    ] {
        let parts = [&*format!(" {cluster}/n"), topic, text];
        eventually(WAIT_TIMEOUT, || {
            let shown = fs::read_to_string(&output)?;
            let is_named = shown.lines().any(|line| parts.iter().all(|part| line.contains(part)));
            ensure!(is_named, "no {parts:?} in\n{shown}");
            Ok(())
        })?;
    }
    // The command ends when its trace is deleted, as when somebody ends it in the web UI.
    a.nodes[0].rest().delete(&trace.path)?.expect(204)?;
    let ended = command.wait_with_output()?;
    let (shown, notes) = (fs::read_to_string(&output)?, String::from_utf8(ended.stderr)?);
    assert!(ended.status.success() && notes.contains("the trace continues in b"), "{notes}");
    assert!(!shown.contains("private"), "payloads are shown only on request:\n{shown}");
    Ok(())
}

fn plant_six_causes(a: &Cluster, b: &Cluster, trace: &Trace<'_>) -> Result<()> {
    let mut truck = Client::simple(a.nodes[0].mqtt_port(), "truck")?;
    let topics = ["fleet/position", "fleet/secret", "fleet/positon", "depot/door"];
    for topic in topics.into_iter().chain(["fleet/log"; 6]) {
        truck.publish(topic, b"private", 1)?;
    }
    let id =
        truck.send_publish("fleet/route", b"private", 1, false, &[Property::Four(EXPIRY, 3)])?;
    truck.finish_publish(id, 1)?;
    trace.step("b", "queued for planner")?;
    thread::sleep(Duration::from_secs(3));
    let _planner = Client::connect(b.nodes[2].mqtt_port(), &Connect::new("planner").persistent())?;
    trace.step("b", "dropped for planner")?;

    on_node(&a.nodes[0], &["link", "edit", "b", "--cap-volume", "3KB/month"], 0)?;
    let noise: Vec<u8> = (0..5_000).map(|_| rand::random()).collect();
    eventually(WAIT_TIMEOUT, || {
        truck.publish("fleet/image", &noise, 1)?;
        // The link's own event with this cause can come before any message has met the used-up cap.
        let waits = |it: &Value| it["topic"] == "fleet/image" && it["cause"] == "volume_used_up";
        let page = trace.becomes(|_| true)?;
        ensure!(page["data"].as_array().is_some_and(|all| all.iter().any(waits)), "{page}");
        Ok(())
    })
}

#[test]
fn trace_ends_with_the_acknowledgement_of_a_remote_that_does_not_allow_it() -> Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["t/#"])?;
    let mut service = Client::simple(b.nodes[0].mqtt_port(), "service")?;
    service.subscribe("t/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let body = json!({ "topic": "t/#", "payloads": true });
    let trace = Trace::start(&a.nodes[0], &body, "not_allowed")?;
    let connect = Connect::new("device").login("user", "hunter2");
    let (mut device, _) = Client::connect(a.nodes[0].mqtt_port(), &connect)?;
    device.publish("t/1", b"<b>on</b>", 1)?;
    assert_eq!(service.payload()?, b"<b>on</b>");
    assert_eq!(trace.step("a", "received from device")?["payload"], "<b>on</b>");
    assert_eq!(trace.step("a", "acknowledged by the remote b")?["ends_trace"], true);
    let all = trace.becomes(|_| true)?.to_string();
    assert!(!all.contains("service") && !all.contains("hunter2"), "{all}");
    assert_eq!(b.nodes[0].rest().get("/traces")?.expect(200)?, json!([]));

    // The same trace continues once the remote allows it, without the remote's payloads.
    allow_trace(&b, "a")?;
    trace.becomes(|page| page["remotes"][0]["status"] == "tracing")?;
    device.publish("t/2", b"off", 1)?;
    assert!(trace.step("b", "received over link a")?["payload"].is_null());
    let there = b.nodes[0].rest().get("/traces")?.expect(200)?;
    assert_eq!((&there[0]["started_by"], &there[0]["from_remote"]), (&json!("a"), &json!(true)));
    Ok(())
}

#[test]
fn trace_at_the_subscribers_cluster_shows_a_denial_at_the_publishers() -> Result<()> {
    let rules = format!("{{deny, all, publish, [\"t/secret\"]}}.\n{ACL}");
    let (a, b) = linked(&Setup::default().file("acl.conf", &rules), 1, 1, &["t/#"])?;
    allow_trace(&a, "b")?;
    let trace = Trace::start(&b.nodes[0], &json!({ "topic": "t/#", "payloads": true }), "tracing")?;
    let mut device = Client::simple(a.nodes[0].mqtt_port(), "device")?;
    device.publish("salaries", b"private", 1)?;
    device.publish("t/secret", b"private", 1)?;
    trace.step("a", "denied for device")?;
    let all = trace.becomes(|_| true)?.to_string();
    assert!(!all.contains("salaries") && !all.contains("private"), "{all}");
    Ok(())
}

#[test]
fn trace_over_an_mqtt_link_ends_with_the_brokers_acknowledgement() -> Result<()> {
    let (a, broker) = (Setup::default().start("a", 1)?, Setup::default().start("broker", 1)?);
    let server = &link_body("a", &broker, &[])["server"];
    let body = json!({ "name": "cloud", "protocol": "mqtt", "server": server, "topics": [], "send": ["t/#"] });
    create_link(&a, &body)?;
    running(&a, "cloud")?;
    let trace = Trace::start(&a.nodes[0], &json!({ "ip": "127.0.0.1" }), "")?;
    Client::simple(a.nodes[0].mqtt_port(), "device")?.publish("t/1", b"x", 1)?;
    trace.step("a", "device connected")?;
    trace.step("a", "buffered for link cloud")?;
    let last =
        trace.step("a", "acknowledged by the remote cloud: no subscriber there has got it")?;
    assert_eq!(last["ends_trace"], true);
    Ok(())
}

#[test]
fn trace_follows_a_message_that_waits_for_a_remote_to_restart() -> Result<()> {
    let (a, mut b) = linked(&Setup::default(), 1, 1, &["t/#"])?;
    allow_trace(&b, "a")?;
    offline_subscriber(&b.nodes[0], "service", "t/#")?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    b.nodes[0].stop()?;
    link_becomes(&a, "b", |link| link["status"] != "running")?;
    let trace = Trace::start(&a.nodes[0], &json!({ "clientid": "device" }), "unreachable")?;
    Client::simple(a.nodes[0].mqtt_port(), "device")?.publish("t/1", b"x", 1)?;
    trace.step("a", "buffered for link b: the link is down")?;
    b.nodes[0].start()?;
    trace.step("a", "acknowledged by the remote b")?;
    trace.becomes(|page| page["remotes"][0]["status"] == "tracing").map(drop)
}

#[test]
fn trace_of_a_flood_drops_events_and_no_message() -> Result<()> {
    const COUNT: usize = 3_000;
    let cluster = Setup::default().config("mqtt.max_mqueue_len = 10000").start("a", 1)?;
    let node = &cluster.nodes[0];
    let mut service = Client::simple(node.mqtt_port(), "service")?;
    service.subscribe("t", 1)?;
    let trace = Trace::start(node, &json!({ "topic": "t" }), "")?;
    let mut device = Client::simple(node.mqtt_port(), "device")?;
    for number in 0..COUNT {
        device.publish("t", &number.to_be_bytes(), 1)?;
    }
    for number in 0..COUNT {
        assert_eq!(service.payload()?, number.to_be_bytes());
    }
    let page = trace.becomes(|page| page["dropped"].as_u64() > Some(0))?;
    assert_eq!((page["data"].as_array().map(Vec::len), &page["more"]), (Some(1_000), &json!(true)));
    Ok(())
}

#[test]
fn traces_are_for_administrators_and_are_audited_limited_and_temporary() -> Result<()> {
    let cluster =
        Setup::default().config("dashboard.default_password = \"correct horse\"").start("a", 1)?;
    let (node, rest) = (&cluster.nodes[0], cluster.nodes[0].rest());
    let trace = Trace::start(node, &json!({ "clientid": "device", "duration_s": 1 }), "")?;
    trace.becomes(|page| page["trace"]["running"] == false)?;
    Client::simple(node.mqtt_port(), "device")?.publish("t", b"late", 1)?;
    assert_eq!(trace.becomes(|_| true)?["data"], json!([]));
    eventually(WAIT_TIMEOUT, || rest.get("/audit")?.expect_text(200, "/traces"))?;

    let user = json!({ "username": "guest", "password": "correct horse 1", "role": "viewer" });
    let admin = eventually(WAIT_TIMEOUT, || rest.login("admin", "correct horse"))?;
    ensure!(admin.post("/users", &user)?.status < 300);
    let viewer = eventually(WAIT_TIMEOUT, || rest.login("guest", "correct horse 1"))?;
    viewer.post("/traces", &json!({ "topic": "#" }))?.expect(403)?;
    viewer.get("/traces")?.expect(403)?;
    viewer.get(&trace.path)?.expect(403)?;

    for (body, text) in [
        (json!({}), "Give clientid, topic or ip"),
        (json!({ "topic": "a/#/b" }), "topic: "),
        (json!({ "topic": "$share/g/a" }), "shared subscriptions are not allowed"),
        (json!({ "ip": "10.0.0.1:1883" }), "without a port"),
        (json!({ "topic": "a", "duration_s": 3_601 }), "one hour"),
        (json!({ "topic": "a", "remotes": ["nowhere"] }), "no link or site named"),
    ] {
        rest.post("/traces", &body)?.expect_text(400, text)?;
    }
    for _ in 0..8 {
        rest.post("/traces", &json!({ "topic": "a" }))?.expect(201)?;
    }
    rest.post("/traces", &json!({ "topic": "a" }))?.expect_text(409, "8 traces are running")
}

/// Other brokers' traces have failed on payloads that they could not print, and have missed
/// messages that no connected client published.
#[test]
fn trace_shows_unusual_clients_and_messages() -> Result<()> {
    let cluster = Setup::default().start("a", 2)?;
    let (node, port) = (&cluster.nodes[0], cluster.nodes[1].mqtt_port());
    Client::simple(port, "")?.publish_retained("仓库/state", b"on", 1)?;
    let trace = Trace::start(node, &json!({ "topic": "仓库/+", "payloads": true }), "")?;
    let mut worker = Client::simple(node.mqtt_port(), "worker")?;
    worker.subscribe("$share/g/仓库/#", 2)?;
    let connect = Connect::new("叉车/7").will("仓库/will", b"gone", 1, false);
    let (mut forklift, _) = Client::connect(port, &connect)?;
    let text = "温".repeat(100_000);
    for (topic, payload, qos) in
        [("仓库/text", text.as_bytes(), 2), ("仓库/binary", b"\xff\0", 1), ("仓库/empty", b"", 0)]
    {
        forklift.publish(topic, payload, qos)?;
        assert_eq!(worker.payload()?, payload);
    }
    drop(forklift);
    assert_eq!(worker.payload()?, b"gone");
    node.rest().post("/publish", &json!({ "topic": "仓库/rest", "payload": "x", "qos": 1 }))?;
    assert_eq!(worker.payload()?, b"x");
    worker.subscribe("仓库/state", 1)?;
    assert_eq!(worker.payload()?, b"on");

    let event = |page: &Value, topic: &str, kind: &str| {
        let mut all = page["data"].as_array().into_iter().flatten();
        all.find(|it| it["topic"] == format!("仓库/{topic}") && it["event"] == kind).cloned()
    };
    let page = trace.becomes(|page| {
        let topics = ["text", "binary", "empty", "will", "rest", "state"];
        topics.iter().all(|topic| event(page, topic, "delivered").is_some())
    })?;
    let (text, binary) = (event(&page, "text", "received"), event(&page, "binary", "received"));
    let (text, binary) = text.zip(binary).context("not received")?;
    assert_eq!((&text["payload"], &text["clientid"]), (&json!("温".repeat(341)), &json!("叉车/7")));
    assert_eq!(
        (&binary["payload"], &binary["payload_encoding"]),
        (&json!("/wA="), &json!("base64"))
    );
    Ok(())
}
