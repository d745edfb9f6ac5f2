//! The sessions of a backup keep messages until their clients return and subscribe again.

use anyhow::Result;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, on_node_with};
use serde_json::json;

use crate::backup::{as_admin, start};

const PASSWORD: &str = "correct horse";
const PUBACK: u8 = 4;
const SUBSCRIPTION_ID: u8 = 0x0b;

fn connect(node: &Node, connect: &Connect) -> Result<(Client, bool)> {
    eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), connect))
}

/// Publishes QoS 1 messages whose payloads are their topics.
fn publish(publisher: &mut Client, topics: &[&str]) -> Result<()> {
    for topic in topics {
        assert_eq!(publisher.publish(topic, topic.as_bytes(), 1)?, 0, "{topic}");
    }
    Ok(())
}

fn expect(client: &mut Client, topics: &[&str]) -> Result<()> {
    for topic in topics {
        assert_eq!(client.payload()?, topic.as_bytes());
    }
    client.expect_silence()
}

#[test]
fn restored_session_gives_its_owner_each_filters_messages_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let old = start(dir.path(), "old", PASSWORD)?;
    for user in ["ann", "bob"] {
        let add = ["users", "add", user, "--superuser", "--password-file", "-"];
        on_node_with(&old, &add, PASSWORD.as_bytes(), 0)?;
    }
    let ann = |client_id| Connect::new(client_id).login("ann", PASSWORD);
    for client_id in ["writer", "fresh"] {
        let filters = [("a/#", 1), ("b/#", 1), ("c/#", 1)];
        connect(&old, &ann(client_id).persistent())?.0.subscribe_with(&filters, &[])?;
    }
    let file = dir.path().join("cluster.backup").display().to_string();
    eventually(WAIT_TIMEOUT, || {
        let (_, notice) = as_admin(&old, PASSWORD, &["backup", &file, "--force"], 0)?;
        anyhow::ensure!(notice.contains("2 sessions"), "{notice}");
        Ok(())
    })?;
    drop(old);

    let mut new = start(dir.path(), "new", PASSWORD)?;
    for (flag, action) in [("--dry-run", "create"), ("--yes", "create"), ("--yes", "unchanged")] {
        let (report, _) = as_admin(&new, PASSWORD, &["restore", &file, flag], 0)?;
        let line = report.lines().find(|it| it.contains("2 sessions"));
        assert!(line.is_some_and(|it| it.trim_start().starts_with(action)), "{report}");
    }
    publish(&mut connect(&new, &ann("sensor"))?.0, &["a/1", "b/1", "c/1", "a/2"])?;
    new.kill();
    new.start()?;

    let mut fresh = connect(&new, &ann("fresh"))?.0;
    fresh.subscribe("a/#", 1)?;
    fresh.expect_silence()?;
    let bob = Connect::new("writer").login("bob", PASSWORD).persistent();
    assert!(Client::connect(new.mqtt_port(), &bob).is_err(), "the session is Ann's");
    // The first CONNACK may never reach its client.
    assert!(!connect(&new, &ann("writer").persistent())?.1);
    let (mut writer, is_present) = connect(&new, &ann("writer").persistent())?;
    assert!(!is_present);
    publish(&mut fresh, &["b/2"])?;
    writer.expect_silence()?;
    let id = Property::Variable(SUBSCRIPTION_ID, 7);
    writer.subscribe_with(&[("a/#", 1)], std::slice::from_ref(&id))?;
    for topic in ["a/1", "a/2"] {
        let received = writer.received()?;
        assert_eq!((&*received.topic, received.property(SUBSCRIPTION_ID)), (topic, Some(&id)));
        writer.ack(PUBACK, received.id)?;
    }
    writer.expect_silence()?;
    let (mut writer, is_present) = connect(&new, &ann("writer").persistent())?;
    assert!(is_present);
    writer.subscribe("b/#", 1)?;
    expect(&mut writer, &["b/1", "b/2"])?;
    unclaimed_filter_ends_after_an_hour(&new, &mut writer)
}

fn unclaimed_filter_ends_after_an_hour(node: &Node, writer: &mut Client) -> Result<()> {
    let listed = || node.rest().get("/clients/writer/subscriptions");
    listed()?.expect_text(200, r#""restored":true"#)?;
    node.rest().post("/debug/sleep", &json!({ "seconds": 3_601 }))?.expect(204)?;
    eventually(WAIT_TIMEOUT, || {
        let text = listed()?.expect(200)?.to_string();
        anyhow::ensure!(text.contains("b/#") && !text.contains("c/#"), "{text}");
        Ok(())
    })?;
    writer.expect_silence()
}

#[test]
fn restored_sessions_survive_a_failover_and_take_nothing_from_online_members() -> Result<()> {
    let config = Some(format!("dashboard.default_password = \"{PASSWORD}\""));
    let mut cluster =
        Cluster::start_with("new", 3, &NodeOptions { config, ..NodeOptions::default() })?;
    cluster.wait_for_copies()?;
    let session = |client_id: &str, topic: &str| {
        json!({ "clientid": client_id, "owner": "anonymous", "expiry_interval": 3_600,
                "subscriptions": [{ "topic": topic, "qos": 1 }] })
    };
    let mut sessions = Vec::from(["c0", "c1", "c2"].map(|it| session(it, "t/#")));
    sessions.push(session("member", "$share/g/jobs/#"));
    let admin = eventually(WAIT_TIMEOUT, || cluster.nodes[0].rest().login("admin", PASSWORD))?;
    let body = json!({ "version": 1, "sessions": sessions });
    eventually(WAIT_TIMEOUT, || admin.post("/backup/import", &body)?.expect(200))?;
    let mut sensor = connect(&cluster.nodes[0], &Connect::new("sensor"))?.0;
    publish(&mut sensor, &["t/1", "jobs/1"])?;

    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    for client_id in ["c0", "c1", "c2"] {
        let (mut client, is_present) = connect(node, &Connect::new(client_id).persistent())?;
        assert!(!is_present, "{client_id}");
        client.subscribe("t/#", 1)?;
        assert_eq!(client.payload()?, b"t/1", "{client_id}");
    }
    let mut member = connect(node, &Connect::new("member").persistent())?.0;
    member.expect_silence()?;
    let mut other = connect(node, &Connect::new("other"))?.0;
    other.subscribe("$share/g/jobs/#", 1)?;
    let mut sensor = connect(node, &Connect::new("sensor"))?.0;
    publish(&mut sensor, &["jobs/2", "jobs/3"])?;
    expect(&mut other, &["jobs/2", "jobs/3"])?;
    member.unsubscribe("$share/g/jobs/#")?;
    expect(&mut other, &["jobs/1"])
}
