//! A client gets only the messages that it may read (A7): a denial narrows a wider subscription.

mod groups;
mod queues;

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{SETTLE, Setup};
use cluster_tests::harness::{Cluster, Node, eventually, on_node};
use serde_json::{Value, json};

use crate::logins::jwt::{SECRET, hs256};

/// The user `guest` may not read the recipes.
const RULES: &str = r##"{deny, {username, "guest"}, subscribe, ["plant/recipes/#"]}.
    {deny, all, subscribe, ["$SYS/#", {eq, "#"}]}.
    {allow, all}."##;

fn start(size: usize, config: &str) -> Result<Cluster> {
    Setup::default().config(config).file("acl.conf", RULES).start("deliveries", size)
}

fn connect(node: &Node, login: &Connect) -> Result<Client> {
    eventually(SETTLE, || Ok(Client::connect(node.mqtt_port(), login)?.0))
}

/// Publishes each topic with its name as the payload.
fn publish(node: &Node, topics: &[&str], qos: u8) -> Result<()> {
    let mut machine = connect(node, &Connect::new(""))?;
    topics.iter().try_for_each(|it| machine.publish(it, it.as_bytes(), qos).map(drop))?;
    machine.disconnect()
}

/// Expects and acknowledges exactly these payloads, in this order.
#[track_caller]
fn expect(client: &mut Client, payloads: &[&str]) -> Result<()> {
    for expected in payloads {
        let message = client.received()?;
        assert_eq!(String::from_utf8(message.payload)?, *expected);
        if message.qos == 1 {
            client.ack(4, message.id)?;
        }
    }
    client.expect_silence()
}

/// Makes the rule set of a client ID deny these filters. Returns when that is in force.
fn deny(node: &Node, client: &str, filters: &[&str]) -> Result<()> {
    let path = format!("/authorization/sources/built_in_database/rules/clients/{client}");
    let rule = |it| json!({ "permission": "deny", "action": "subscribe", "topic": it });
    match filters {
        [] => node.rest().delete(&path)?,
        _ => {
            node.rest().put(&path, &json!({ "rules": Vec::from_iter(filters.iter().map(rule)) }))?
        }
    }
    .expect(204)
    .map(drop)
}

fn jwt_config() -> String {
    format!("authentication {{ mechanism = jwt, algorithm = hmac-based, secret = \"{SECRET}\" }}")
}

fn with_token(acl: &Value) -> Connect {
    let token = hs256(&json!({ "sub": "truck", "acl": acl }));
    Connect::new("truck").login("truck", &token).persistent()
}

#[test]
fn denial_holds_against_a_wildcard_for_live_and_retained_messages_and_wills() -> Result<()> {
    let cluster = start(2, "")?;
    let [near, far] = &cluster.nodes[..] else { panic!("two nodes") };
    let mut machine = connect(far, &Connect::new("machine"))?;
    machine.publish_retained("plant/recipes/stored", b"secret", 1)?;
    machine.publish_retained("plant/state", b"state", 1)?;
    let mut guest = connect(near, &Connect::new("guest").user("guest"))?;
    guest.subscribe("plant/#", 1)?;
    expect(&mut guest, &["state"])?;
    let mut cook = connect(near, &Connect::new("cook"))?;
    cook.subscribe("+/recipes/#", 1)?;
    expect(&mut cook, &["secret"])?;
    for (node, qos) in [(near, 0), (near, 1), (far, 0), (far, 2)] {
        publish(node, &["plant/recipes/live", "plant/heat"], qos)?;
        assert_eq!(cook.payload()?, b"plant/recipes/live");
        assert_eq!(guest.payload()?, b"plant/heat");
    }
    drop(connect(far, &Connect::new("oven").will("plant/recipes/will", b"will", 1, false))?);
    expect(&mut cook, &["will"])?;
    guest.expect_silence()?;
    assert_eq!(near.metric("spanmq_messages_withheld_total")?, 6.0);

    let check = |user: &str, filter: &str| {
        let words = ["acl", "check", "subscribe", filter, "--client", "c", "--username", user];
        anyhow::Ok(on_node(near, &words, 0)?.0)
    };
    let shown = check("guest", "$share/g/plant/#")?;
    ensure!(shown.starts_with("allow") && shown.contains("narrowed: rule "), "{shown}");
    assert!(!check("cook", "+/#")?.contains("narrowed"));
    Ok(())
}

#[test]
fn new_denial_narrows_existing_subscriptions_and_leaves_no_replay_open() -> Result<()> {
    let cluster = start(1, "mqtt.max_inflight = 1")?;
    let node = &cluster.nodes[0];
    let mut machine = connect(node, &Connect::new("machine"))?;
    for topic in ["t/a", "t/b", "t/c"] {
        machine.publish_retained(topic, topic.as_bytes(), 1)?;
    }
    let mut app = connect(node, &Connect::new("app"))?;
    app.subscribe("live/#", 1)?;
    // The replay waits for this acknowledgement, and outlasts its subscription.
    app.subscribe("t/#", 1)?;
    let first = app.received()?;
    app.unsubscribe("t/#")?;
    deny(node, "app", &["t/#", "live/${clientid}/#"])?;
    app.ack(4, first.id)?;
    publish(node, &["live/app/1", "live/other"], 1)?;
    expect(&mut app, &["live/other"])?;
    deny(node, "app", &[])?;
    publish(node, &["live/app/2"], 1)?;
    expect(&mut app, &["live/app/2"])
}

#[test]
fn denial_holds_below_a_mountpoint() -> Result<()> {
    let tenants =
        r#"listeners.tcp.tenants { bind = "127.0.0.1:0", mountpoint = "t/${username}/" }"#;
    let cluster = start(1, tenants)?;
    let port = cluster.nodes[0].addresses().mqtt["tcp:tenants"].port();
    let mut guest = Client::connect(port, &Connect::new("guest").user("guest"))?.0;
    guest.subscribe("plant/#", 1)?;
    publish(&cluster.nodes[0], &["t/guest/plant/recipes/1", "t/guest/plant/heat"], 1)?;
    expect(&mut guest, &["t/guest/plant/heat"])
}

#[test]
fn denial_in_a_token_holds_for_an_offline_session_also_after_a_crash() -> Result<()> {
    let mut cluster = start(1, &jwt_config())?;
    let login =
        with_token(&json!([{ "permission": "deny", "action": "all", "topic": "p/secret" }]));
    let mut truck = connect(&cluster.nodes[0], &login)?;
    truck.subscribe("p/#", 1)?;
    truck.disconnect()?;
    publish(&cluster.nodes[0], &["p/secret", "p/1"], 1)?;
    assert_eq!(cluster.nodes[0].rest().get("/clients/truck")?.expect(200)?["mqueue_len"], 1);
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    publish(&cluster.nodes[0], &["p/secret", "p/2"], 1)?;
    expect(&mut connect(&cluster.nodes[0], &login)?, &["p/1", "p/2"])
}
