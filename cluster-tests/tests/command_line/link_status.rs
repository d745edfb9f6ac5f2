//! The command line gives a link the same status as the web UI.

use anyhow::ensure;
use cluster_tests::client::Client;
use cluster_tests::harness::links::{
    SETTLE, Setup, create_link, link_becomes, linked, routes_learnt, running,
};
use cluster_tests::harness::{Fault, FaultProxy, Node, eventually, on_node};
use serde_json::{Value, json};

/// Runs `spanmq link WORDS` until its output contains all `parts`, and returns the output.
fn says(node: &Node, words: &str, parts: &[&str]) -> anyhow::Result<String> {
    let words: Vec<_> = ["link"].into_iter().chain(words.split(' ')).collect();
    eventually(SETTLE * 2, || {
        let (out, err) = on_node(node, &words, 0)?;
        let said = out + &err;
        ensure!(parts.iter().all(|part| said.contains(part)), "{parts:?} in:\n{said}");
        Ok(said)
    })
}

#[test]
fn link_status_reflects_the_live_nodes_when_one_is_down() -> anyhow::Result<()> {
    let (mut a, mut b) = linked(&Setup::default(), 3, 1, &["t"])?;
    // Kill the node whose name sorts first, because the REST API reports that node's failure reason
    // for the whole link.
    a.nodes[0].kill();
    link_becomes(&a, "b", |link| link["status"] == "inconsistent")?;
    let (gone, node) = (&a.nodes[0].options.name, &a.nodes[1]);
    let waited = "show b --wait running --timeout 30s";
    let working = [
        says(node, "ls", &["running", &format!("{gone} does not answer")])?,
        says(node, waited, &["Link b: running", "unreachable"])?,
        says(node, "watch --until running", &["running", &format!("{gone} unreachable")])?,
    ];
    assert!(!working.concat().contains("inconsistent"), "{working:#?}");
    assert!(!says(node, "explain t", &["b: "])?.contains("status:"));
    let as_json = ["link", "show", "b", "--wait", "running", "--timeout", "30s", "-o", "json"];
    let (printed, warned) = on_node(node, &as_json, 0)?;
    assert!(warned.contains(&format!("{gone} does not answer")), "{warned}");
    let object: Value = serde_json::from_str(&printed)?;
    assert_eq!(object["status"], "inconsistent", "the value of the REST API stays");

    b.nodes[0].kill();
    says(node, "show b --wait disconnected --timeout 30s", &["Link b: disconnected"])?;
    says(node, "ls", &["disconnected", "connection_refused"])?;
    let wait = ["link", "show", "b", "--wait", "running", "--timeout", "1s"];
    let (_, failed) = on_node(node, &wait, 5)?;
    assert!(failed.contains("link b is disconnected"), "{failed}");
    Ok(())
}

#[test]
fn link_explain_command_reports_that_the_link_is_down() -> anyhow::Result<()> {
    let (a, mut b) = linked(&Setup::default(), 1, 1, &["t/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "reader")?;
    subscriber.subscribe("t/1", 1)?;
    let node = &a.nodes[0];
    routes_learnt(node, "b", 1)?;
    let up = says(node, "explain t/1", &["b: forwarded: the remote asked for it"])?;
    assert!(!up.contains("down") && !up.contains("status:"), "{up}");
    b.nodes[0].kill();
    let down = ["b: forwarded", "the link is down", "status: disconnected", "refuses TCP"];
    says(node, "explain t/1", &down)?;
    says(node, "explain other", &["b: not forwarded", "status: disconnected"]).map(drop)
}

#[test]
fn connected_link_without_progress_is_shown_as_stalled() -> anyhow::Result<()> {
    let (hub, site) = (Setup::default().start("hub", 1)?, Setup::default().start("site", 1)?);
    let proxy = FaultProxy::start(([127, 0, 0, 1], hub.nodes[0].mqtt_port()).into())?;
    // Use a long keep-alive, so that the connection does not time out during the test.
    let link = json!({ "name": "hub", "protocol": "mqtt", "server": proxy.address().to_string(),
                       "topics": [], "send": ["up/#"], "mqtt": { "keepalive": "10m" } });
    create_link(&site, &link)?;
    running(&site, "hub")?;
    proxy.set(Fault::partition());
    let node = &site.nodes[0];
    Client::simple(node.mqtt_port(), "writer")?.publish("up/1", b"waits", 1)?;
    says(node, "ls", &["stalled", "backlog_stalled"])?;
    says(node, "show hub", &["Link hub: stalled", "do not move", "1 message"])?;
    says(node, "explain up/1", &["hub: forwarded", "status: stalled"])?;
    on_node(node, &["link", "show", "hub", "--wait", "running", "--timeout", "1s"], 5)?;
    proxy.heal();
    says(node, "show hub --wait running --timeout 30s", &["Link hub: running"]).map(drop)
}

#[test]
fn link_show_command_prints_the_progress_of_retained_sync() -> anyhow::Result<()> {
    let (hub, site) = (Setup::default().start("hub", 1)?, Setup::default().start("site", 1)?);
    let mut writer = Client::simple(hub.nodes[0].mqtt_port(), "writer")?;
    for topic in ["down/1", "down/2", "down/3"] {
        writer.publish_retained(topic, b"kept", 1)?;
    }
    let server = format!("127.0.0.1:{}", hub.nodes[0].mqtt_port());
    let add = format!("add hub --protocol mqtt --server {server} --topic down/# --retained sync");
    says(&site.nodes[0], &add, &["retained  sync"])?;
    says(&site.nodes[0], "show hub", &["sync      complete, received: 3, repaired: "]).map(drop)
}
