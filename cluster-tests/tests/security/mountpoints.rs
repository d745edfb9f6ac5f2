//! Tenant isolation through a topic prefix: the `mountpoint` setting of a listener.

use anyhow::Result;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};
use serde_json::json;

const LISTENER: &str =
    r#"listeners.tcp.tenants { bind = "127.0.0.1:0", mountpoint = "t/${username}/" }"#;

fn start(size: usize, rules: &str, config: &str) -> Result<Cluster> {
    Setup::default().config(LISTENER).config(config).file("acl.conf", rules).start("tenants", size)
}

fn tenant(node: &Node, connect: &Connect) -> Result<Client> {
    Ok(Client::connect(node.addresses().mqtt["tcp:tenants"].port(), connect)?.0)
}

fn of(user: &str, client_id: &str) -> Connect {
    Connect::new(client_id).login(user, "")
}

#[test]
fn mountpoint_applies_to_publishes_subscriptions_retained_messages_and_wills() -> Result<()> {
    let cluster = start(1, "{allow, all}.", "")?;
    let node = &cluster.nodes[0];
    let mut all = Client::simple(node.mqtt_port(), "all")?;
    all.subscribe("#", 1)?;
    let mut bob = tenant(node, &of("bob", "b"))?;
    bob.subscribe_with(&[("#", 1), ("$share/g/#", 1), ("$SYS/#", 1)], &[])?;
    let mut writer = tenant(node, &of("ann", "w").will("gone", b"", 1, false))?;
    writer.publish_retained("state", b"on", 1)?;
    let mut reader = tenant(node, &of("ann", "r"))?;
    reader.subscribe_with(&[("state", 1), ("$share/g/jobs", 1), ("gone", 1)], &[])?;
    assert_eq!(reader.received()?.topic, "state");
    reader.unsubscribe("state")?;
    // Publish to `t/ann/state` too: it already starts with the mountpoint, but must be prefixed
    // again.
    for topic in ["state", "t/ann/state", "jobs"] {
        writer.publish(topic, b"", 1)?;
    }
    drop(writer);
    assert_eq!([reader.received()?.topic, reader.received()?.topic], ["jobs", "gone"]);
    for topic in ["state", "state", "t/ann/state", "jobs", "gone"] {
        assert_eq!(all.received()?.topic, format!("t/ann/{topic}"));
    }
    bob.expect_silence()
}

#[test]
fn crafted_usernames_cannot_access_another_tenants_topics_or_session() -> Result<()> {
    let cluster = start(1, "{allow, all}.", "")?;
    let node = &cluster.nodes[0];
    tenant(node, &of("ann", "c").persistent())?.subscribe("#", 1)?;
    let names = ["ann/x", "+", "#", "", "bob"].map(|name| of(name, "c").persistent());
    for connect in names.iter().chain([&Connect::new("nameless")]) {
        let refusal = tenant(node, connect).err().map(|error| error.to_string());
        assert!(refusal.is_some_and(|why| why.contains("135")), "{:?}", connect.username);
    }
    assert!(Client::connect(node.mqtt_port(), &of("ann", "c").persistent()).is_err());
    Ok(())
}

#[test]
fn acl_rules_match_the_prefixed_topic_only_with_include_mountpoint() -> Result<()> {
    let rules = r#"{allow, all, all, ["plain", "t/ann/whole"]}."#;
    for (setting, codes) in
        [("", [0, 0x87]), ("authorization.include_mountpoint = true", [0x87, 0])]
    {
        let cluster = start(1, rules, setting)?;
        let mut ann = tenant(&cluster.nodes[0], &of("ann", "a"))?;
        assert_eq!(ann.subscribe_with(&[("plain", 0), ("whole", 0)], &[])?, codes);
        assert_eq!([ann.publish("plain", b"", 1)?, ann.publish("whole", b"", 1)?], codes);
    }
    Ok(())
}

#[test]
fn session_keeps_its_mountpoint_after_a_crash_and_via_another_node() -> Result<()> {
    let mut cluster = start(2, r#"{allow, all, all, ["news", "gone"]}."#, "")?;
    let device = of("ann", "device").persistent();
    tenant(&cluster.nodes[0], &device)?.subscribe("news", 1)?;
    tenant(&cluster.nodes[1], &of("ann", "watcher").persistent())?.subscribe("gone", 1)?;
    let dying = tenant(&cluster.nodes[0], &of("ann", "dying").will("gone", b"", 1, false))?;
    cluster.nodes[0].kill();
    drop(dying);
    cluster.nodes[0].start()?;
    let other = &cluster.nodes[1];
    let mut writer = eventually(WAIT_TIMEOUT, || tenant(other, &of("ann", "writer")))?;
    writer.publish("news", b"queued", 1)?;
    assert_eq!(tenant(other, &device)?.received()?.topic, "news");
    assert_eq!(tenant(other, &of("ann", "watcher").persistent())?.received()?.topic, "gone");
    Ok(())
}

#[test]
fn user_that_changes_its_mountpoint_gets_a_new_session() -> Result<()> {
    let cluster = start(2, "{allow, all}.", "")?;
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    let ann = json!({ "user_id": "ann", "password": "secret" });
    first
        .rest()
        .post("/authentication/password_based:built_in_database/users", &ann)?
        .expect(201)?;
    let device = Connect::new("device").login("ann", "secret").persistent();
    let (mut old, _) = Client::connect(first.mqtt_port(), &device)?;
    old.subscribe("#", 1)?;
    let port = second.addresses().mqtt["tcp:tenants"].port();
    // Retry until the second node knows the user.
    let (mut moved, is_resumed) = eventually(WAIT_TIMEOUT, || Client::connect(port, &device))?;
    assert!(!is_resumed);
    old.expect_close(WAIT_TIMEOUT)?;
    moved.subscribe("own", 1)?;
    let mut writer = Client::simple(first.mqtt_port(), "writer")?;
    writer.publish("outside", b"", 1)?;
    writer.publish("t/ann/own", b"", 1)?;
    assert_eq!(moved.received()?.topic, "own");
    Client::connect(first.mqtt_port(), &Connect::new("device").login("ann", "secret")).map(drop)
}

#[test]
fn rest_unsubscribes_with_or_without_the_mountpoint() -> Result<()> {
    let cluster = start(1, "{allow, all}.", "")?;
    let (mut ann, rest) = (tenant(&cluster.nodes[0], &of("ann", "c"))?, cluster.nodes[0].rest());
    ann.subscribe_with(&[("a", 1), ("t/ann/a", 1), ("b", 1), ("$share/g/c", 1)], &[])?;
    for topic in ["t/ann/a", "b", "$share/g/t/ann/c"] {
        rest.post("/clients/c/unsubscribe", &json!({ "topic": topic }))?.expect(204)?;
    }
    let left = rest.get("/clients/c/subscriptions")?.expect(200)?;
    assert!(left[0]["topic"] == "t/ann/t/ann/a" && left[1].is_null(), "{left}");
    Ok(())
}
