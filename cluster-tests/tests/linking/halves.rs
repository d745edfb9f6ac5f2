//! Each cluster configures its own half of a link and can change it without notifying the other.
//! When that breaks the link, the status must show the failure and its reason.

use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::harness::links::{
    ACL, SETTLE, Setup, change_link, create_link, link_body, linked, metrics_become, routes_learnt,
    running,
};
use cluster_tests::harness::{Cluster, eventually, free_port};
use cluster_tests::simulator::{Downstream, Profile, Upstream};
use serde_json::{Value, json};

/// Waits until the link is disconnected with this reason, advice and an alarm.
fn expect_failure(cluster: &Cluster, link: &str, reason: &str) -> anyhow::Result<Value> {
    let rest = cluster.nodes[0].rest();
    eventually(SETTLE, || {
        let object = rest.get(&format!("/cluster/links/{link}"))?.expect(200)?;
        anyhow::ensure!(object["status"] == "disconnected", "{object:#}");
        anyhow::ensure!(object["reason"]["code"] == reason, "{object:#}");
        let advice = object["reason"]["advice"].as_str();
        anyhow::ensure!(advice.is_some_and(|advice| !advice.is_empty()), "{object:#}");
        anyhow::ensure!(!alarms(cluster, link)?.is_empty(), "no alarm");
        Ok(object)
    })
}

/// Waits until the link is running and has no active alarm.
fn expect_healthy(cluster: &Cluster, link: &str) -> anyhow::Result<()> {
    eventually(SETTLE, || running(cluster, link))?;
    eventually(SETTLE, || {
        let active = alarms(cluster, link)?;
        anyhow::ensure!(active.is_empty(), "{active:?}");
        Ok(())
    })
}

fn alarms(cluster: &Cluster, link: &str) -> anyhow::Result<Vec<Value>> {
    let alarms = cluster.nodes[0].rest().get("/alarms")?.expect(200)?;
    let of_link = |alarm: &&Value| {
        let name = alarm["name"].as_str().unwrap_or_default();
        name.starts_with("cluster_link") && name.ends_with(&format!(":{link}"))
    };
    Ok(alarms.as_array().into_iter().flatten().filter(of_link).cloned().collect())
}

#[test]
fn link_disabled_deleted_or_renamed_at_the_remote_is_reported_and_recovers() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["t"])?;
    expect_healthy(&a, "b")?;
    change_link(&b, "a", &json!({ "enable": false }))?;
    expect_failure(&a, "b", "cluster_link_disabled")?;
    change_link(&b, "a", &json!({ "enable": true }))?;
    expect_healthy(&a, "b")?;
    b.nodes[0].rest().delete("/cluster/links/link/a")?.expect(204)?;
    let mut renamed = link_body("b", &a, &["t"]);
    renamed["name"] = json!("a-by-another-name");
    create_link(&b, &renamed)?;
    expect_failure(&a, "b", "unknown_cluster")?;
    expect_failure(&b, "a-by-another-name", "bad_remote_cluster_link_name")?;
    b.nodes[0].rest().delete("/cluster/links/link/a-by-another-name")?.expect(204)?;
    create_link(&b, &link_body("b", &a, &["t"]))?;
    expect_healthy(&a, "b")?;
    expect_healthy(&b, "a")
}

// the link's `inbound` rule requires a username that the remote does not connect with.
#[test]
fn mismatched_inbound_rule_is_reported_on_both_sides_until_fixed() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["t"])?;
    change_link(&b, "a", &json!({ "inbound": { "username": "somebody-else" } }))?;
    expect_failure(&a, "b", "acl_denied")?;
    let here = expect_failure(&b, "a", "identity_mismatch")?;
    let message = here["reason"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("clink-a-:"), "it names the refused client: {message}");
    change_link(&b, "a", &json!({ "inbound": {} }))?;
    expect_healthy(&a, "b")?;
    expect_healthy(&b, "a")
}

#[test]
fn remote_that_never_connects_back_is_reported_as_silent() -> anyhow::Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    create_link(&a, &link_body("a", &b, &["t"]))?;
    let mut nowhere = link_body("b", &a, &["t"]);
    let server = nowhere["server"].take();
    let closed = free_port()?;
    nowhere["server"] = json!(closed.to_string());
    create_link(&b, &nowhere)?;
    expect_failure(&a, "b", "remote_silent")?;
    change_link(&b, "a", &json!({ "server": server }))?;
    expect_healthy(&a, "b")
}

// W-33: the remote accepts the link, but refuses its messages.
#[test]
fn message_denied_by_the_remote_acl_fails_the_link_until_the_rule_is_fixed() -> anyhow::Result<()> {
    let deny = "{deny, {clientid, {re, \"^clink-a-\"}}, publish, [\"$LINK/cluster/msg/#\"]}.\n";
    let (a, b) = (Setup::default().start("a", 1)?, Setup::default().start("b", 1)?);
    b.nodes[0].rest().put("/authorization/rules", &json!({ "text": deny }))?.expect(200)?;
    create_link(&a, &link_body("a", &b, &["t"]))?;
    create_link(&b, &link_body("b", &a, &["t"]))?;
    expect_healthy(&a, "b")?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    Client::simple(a.nodes[0].mqtt_port(), "pub")?.publish("t", b"refused", 1)?;
    let link = expect_failure(&a, "b", "acl_denied")?;
    assert_eq!(link["replication_status"], "rejected", "{link:#}");
    b.nodes[0].rest().put("/authorization/rules", &json!({ "text": ACL }))?.expect(200)?;
    assert_eq!(subscriber.payload()?, b"refused");
    expect_healthy(&a, "b")
}

/// Starts a node that is linked in both directions with a simulated EMQX subscribed to `want/#`.
fn with_emqx(setup: &Setup) -> anyhow::Result<(Cluster, Upstream, Downstream)> {
    let us = setup.start("us", 1)?;
    let remote = Upstream::start("eu", Profile::P6)?;
    let server = remote.address().to_string();
    create_link(&us, &json!({"name": "eu", "server": server, "topics": ["t"], "pool_size": 1}))?;
    let mut peer = Downstream::connect(Profile::P6, us.nodes[0].mqtt_port(), "eu", "us")?;
    peer.handshake(1_000)?;
    peer.subscribe(&["want/#"], "want/#")?;
    routes_learnt(&us.nodes[0], "eu", 1)?;
    running(&us, "eu")?;
    Ok((us, remote, peer))
}

// When its half of a link is deleted, EMQX refuses nothing on open connections (docs/linking.md).
// Its own link actors disconnect, and only a new handshake reveals the reason.
#[test]
fn link_deleted_at_emqx_is_detected_without_traffic() -> anyhow::Result<()> {
    let (us, remote, peer) = with_emqx(&Setup::short_ttl(Duration::from_secs(6)))?;
    remote.set_refusal(Some("unknown_cluster"));
    drop(peer);
    expect_failure(&us, "eu", "unknown_cluster")?;
    // EMQX accepts our handshake again, but its own link actor does not reconnect.
    remote.set_refusal(None);
    expect_failure(&us, "eu", "remote_silent")?;
    let mut peer = Downstream::connect(Profile::P6, us.nodes[0].mqtt_port(), "eu", "us")?;
    peer.handshake(2_000)?;
    eventually(SETTLE, || {
        peer.heartbeat()?;
        let link = us.nodes[0].rest().get("/cluster/links/eu")?.expect(200)?;
        anyhow::ensure!(link["status"] == "running", "{link:#}");
        Ok(())
    })
}

#[test]
fn link_disabled_at_emqx_is_detected_when_its_pubacks_say_no_subscribers() -> anyhow::Result<()> {
    let (us, remote, mut peer) = with_emqx(&Setup::default())?;
    remote.set_refusal(Some("cluster_link_disabled"));
    let mut publisher = Client::simple(us.nodes[0].mqtt_port(), "pub")?;
    eventually(SETTLE, || {
        // Keep the simulated EMQX sending heartbeats, so that its "no subscribers" PUBACKs are the
        // only sign that its link is disabled.
        peer.heartbeat()?;
        publisher.publish("want/x", b"to nobody", 1)?;
        let link = us.nodes[0].rest().get("/cluster/links/eu")?.expect(200)?;
        anyhow::ensure!(link["reason"]["code"] == "cluster_link_disabled", "{link:#}");
        Ok(())
    })?;
    let unwanted = |metrics: &Value| metrics["forwarding"]["unwanted"].as_u64() > Some(0);
    metrics_become(&us.nodes[0], "eu", unwanted).map(|_| ())
}
