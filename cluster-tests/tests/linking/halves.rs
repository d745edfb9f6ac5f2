//! A link is two halves, and each side changes its own without telling the other. Whoever looks at a
//! half that does not work any more sees that, and why.

use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::harness::links::{
    ACL, SETTLE, Setup, change_link, create_link, link_body, linked, metrics_become, routes_learnt,
    running,
};
use cluster_tests::harness::{Cluster, eventually, free_port};
use cluster_tests::simulator::{Downstream, Profile, Upstream};
use serde_json::{Value, json};

/// Waits until `cluster` says that its link does not work for this reason, with an alarm.
fn fails(cluster: &Cluster, link: &str, reason: &str) -> anyhow::Result<Value> {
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

/// Waits until the link runs and no alarm about it stands.
fn works(cluster: &Cluster, link: &str) -> anyhow::Result<()> {
    eventually(SETTLE, || running(cluster, link))?;
    eventually(SETTLE, || {
        let standing = alarms(cluster, link)?;
        anyhow::ensure!(standing.is_empty(), "{standing:?}");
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
fn a_half_that_the_remote_disables_deletes_or_renames_is_seen_and_heals() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["t"])?;
    works(&a, "b")?;
    change_link(&b, "a", &json!({ "enable": false }))?;
    fails(&a, "b", "cluster_link_disabled")?;
    change_link(&b, "a", &json!({ "enable": true }))?;
    works(&a, "b")?;
    b.nodes[0].rest().delete("/cluster/links/link/a")?.expect(204)?;
    let mut renamed = link_body("b", &a, &["t"]);
    renamed["name"] = json!("a-by-another-name");
    create_link(&b, &renamed)?;
    fails(&a, "b", "unknown_cluster")?;
    fails(&b, "a-by-another-name", "bad_remote_cluster_link_name")?;
    b.nodes[0].rest().delete("/cluster/links/link/a-by-another-name")?.expect(204)?;
    create_link(&b, &link_body("b", &a, &["t"]))?;
    works(&a, "b")?;
    works(&b, "a")
}

//
#[test]
fn an_inbound_rule_that_shuts_the_remote_out_is_seen_on_both_sides_and_heals() -> anyhow::Result<()>
{
    let (a, b) = linked(&Setup::default(), 1, 1, &["t"])?;
    change_link(&b, "a", &json!({ "inbound": { "username": "somebody-else" } }))?;
    fails(&a, "b", "acl_denied")?;
    let here = fails(&b, "a", "identity_mismatch")?;
    let message = here["reason"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("clink-a-:"), "it names who was refused: {message}");
    change_link(&b, "a", &json!({ "inbound": {} }))?;
    works(&a, "b")?;
    works(&b, "a")
}

#[test]
fn a_remote_that_accepts_us_and_never_comes_here_is_seen_and_heals() -> anyhow::Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    create_link(&a, &link_body("a", &b, &["t"]))?;
    let mut nowhere = link_body("b", &a, &["t"]);
    let server = nowhere["server"].take();
    let closed = free_port()?;
    nowhere["server"] = json!(closed.to_string());
    create_link(&b, &nowhere)?;
    fails(&a, "b", "remote_silent")?;
    change_link(&b, "a", &json!({ "server": server }))?;
    works(&a, "b")
}

// W-33: what the remote refuses is lost, although it accepts the link.
#[test]
fn a_remote_whose_rules_refuse_our_messages_only_is_seen_for_a_minute() -> anyhow::Result<()> {
    let deny = "{deny, {clientid, {re, \"^clink-a-\"}}, publish, [\"$LINK/cluster/msg/#\"]}.\n";
    let b = Setup::default().file("acl.conf", &format!("{deny}{ACL}")).start("b", 1)?;
    let a = Setup::default().start("a", 1)?;
    create_link(&a, &link_body("a", &b, &["t"]))?;
    create_link(&b, &link_body("b", &a, &["t"]))?;
    works(&a, "b")?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("t", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    Client::simple(a.nodes[0].mqtt_port(), "pub")?.publish("t", b"refused", 1)?;
    let link = fails(&a, "b", "acl_denied")?;
    assert_eq!(link["replication_status"], "rejected", "{link:#}");
    works(&a, "b")
}

/// A node linked with a simulated EMQX that wants `want/#`, both ways.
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

// EMQX refuses nothing on connections that are open when its half is gone (docs/linking.md): its own
// actors leave, and a new handshake tells why.
#[test]
fn an_emqx_that_deletes_its_half_is_seen_although_nothing_is_sent() -> anyhow::Result<()> {
    let (us, remote, peer) = with_emqx(&Setup::short_ttl(Duration::from_secs(6)))?;
    remote.set_gone(Some("unknown_cluster"));
    drop(peer);
    fails(&us, "eu", "unknown_cluster")?;
    // It accepts us again, and its own actor does not come.
    remote.set_gone(None);
    fails(&us, "eu", "remote_silent")?;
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
fn an_emqx_that_gives_our_messages_to_nobody_is_asked_why() -> anyhow::Result<()> {
    let (us, remote, mut peer) = with_emqx(&Setup::default())?;
    remote.set_gone(Some("cluster_link_disabled"));
    let mut publisher = Client::simple(us.nodes[0].mqtt_port(), "pub")?;
    eventually(SETTLE, || {
        // Its actor still speaks: what becomes of the messages is the only sign.
        peer.heartbeat()?;
        publisher.publish("want/x", b"to nobody", 1)?;
        let link = us.nodes[0].rest().get("/cluster/links/eu")?.expect(200)?;
        anyhow::ensure!(link["reason"]["code"] == "cluster_link_disabled", "{link:#}");
        Ok(())
    })?;
    let unwanted = |metrics: &Value| metrics["forwarding"]["unwanted"].as_u64() > Some(0);
    metrics_become(&us.nodes[0], "eu", unwanted).map(|_| ())
}
