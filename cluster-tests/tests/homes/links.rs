//! A link's buffer is replicated to the same mirrors as the node's sessions.

use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::harness::links::{
    Setup, change_link, create_link, link_body, linked, metrics_become, routes_learnt, running,
};
use cluster_tests::harness::receiver::{Receiver, response};
use cluster_tests::harness::{Cluster, on_node};
use serde_json::json;

use crate::{collect, destroy, offline_session, publish};

/// Links two clusters, stops the remote, and buffers twenty messages on the third local node.
pub(crate) fn linked_with_backlog(setup: &Setup) -> anyhow::Result<(Cluster, Cluster)> {
    let (a, mut b) = linked(setup, 3, 1, &["s"])?;
    offline_session(&b.nodes[0], "s")?;
    a.nodes.iter().try_for_each(|node| routes_learnt(node, "b", 1))?;
    b.nodes[0].stop()?;
    publish(&a.nodes[2], "s", 0..20)?;
    Ok((a, b))
}

#[test]
fn link_buffer_is_delivered_after_its_node_is_lost() -> anyhow::Result<()> {
    let (mut a, mut b) = linked_with_backlog(&Setup::default().config("cluster.lost_after = 2s"))?;
    destroy(&mut a.nodes[2])?;
    b.nodes[0].start()?;
    collect(&b.nodes[0], "s", 0..20)
}

#[test]
fn link_buffer_is_delivered_without_delay_after_its_node_leaves() -> anyhow::Result<()> {
    let (a, mut b) = linked_with_backlog(&Setup::default().config("cluster.lost_after = 1h"))?;
    on_node(&a.nodes[2], &["cluster", "leave", "--yes", "--timeout", "120s"], 0)?;
    b.nodes[0].start()?;
    collect(&b.nodes[0], "s", 0..20)
}

#[test]
fn node_without_copies_leaves_only_when_its_link_buffer_is_delivered() -> anyhow::Result<()> {
    let (a, b) = linked_with_backlog(&Setup::default().config("session.copies = 1"))?;
    leave_waits_for_the_backlog(&a, b)
}

#[test]
fn node_with_a_memory_buffer_leaves_only_when_that_is_delivered() -> anyhow::Result<()> {
    let (a, mut b) = linked(&Setup::default(), 3, 1, &["s"])?;
    change_link(&a, "b", &json!({ "buffer": { "mode": "memory" } }))?;
    running(&a, "b")?;
    offline_session(&b.nodes[0], "s")?;
    routes_learnt(&a.nodes[2], "b", 1)?;
    b.nodes[0].stop()?;
    publish(&a.nodes[2], "s", 0..20)?;
    leave_waits_for_the_backlog(&a, b)
}

fn leave_waits_for_the_backlog(a: &Cluster, mut b: Cluster) -> anyhow::Result<()> {
    on_node(&a.nodes[2], &["cluster", "drain", "--timeout", "120s"], 0)?;
    let (_, refusal) = on_node(&a.nodes[2], &["cluster", "leave", "--yes", "--timeout", "2s"], 5)?;
    assert!(refusal.contains("wait for a link: 20;"), "{refusal}");
    b.nodes[0].start()?;
    on_node(&a.nodes[2], &["cluster", "leave", "--yes", "--timeout", "120s"], 0)?;
    collect(&b.nodes[0], "s", 0..20)
}

#[test]
fn deleted_link_buffer_is_restored_from_the_mirrors() -> anyhow::Result<()> {
    let (mut a, mut b) = linked_with_backlog(&Setup::default())?;
    a.nodes[2].kill();
    std::fs::remove_dir_all(a.nodes[2].data_dir().join("links/b"))?;
    a.nodes[2].start()?;
    b.nodes[0].start()?;
    collect(&b.nodes[0], "s", 0..20)
}

#[test]
fn backlog_of_a_disabled_link_is_delivered_after_its_node_is_lost() -> anyhow::Result<()> {
    let (mut a, mut b) = linked_with_backlog(&Setup::default().config("cluster.lost_after = 2s"))?;
    change_link(&a, "b", &json!({ "enable": false }))?;
    destroy(&mut a.nodes[2])?;
    metrics_become(&a.nodes[0], "b", |it| it["buffer"]["messages"] == 20)?;
    b.nodes[0].start()?;
    change_link(&a, "b", &json!({ "enable": true }))?;
    collect(&b.nodes[0], "s", 0..20)
}

#[test]
fn buffer_dropped_by_deleting_a_link_is_not_restored_from_mirrors() -> anyhow::Result<()> {
    let (a, mut b) = linked_with_backlog(&Setup::default())?;
    a.nodes[2].rest().delete("/cluster/links/link/b")?.expect(204)?;
    b.nodes[0].start()?;
    create_link(&a, &link_body("a", &b, &["s"]))?;
    running(&a, "b")?;
    routes_learnt(&a.nodes[2], "b", 1)?;
    publish(&a.nodes[2], "s", 20..25)?;
    collect(&b.nodes[0], "s", 20..25)
}

#[test]
fn messages_delivered_behind_a_stuck_one_are_not_sent_again_after_a_crash() -> anyhow::Result<()> {
    const DELIVERED: u8 = 250;
    let mut a = Setup::default().config("cluster.lost_after = 2s").start("a", 3)?;
    let receiver = Receiver::start()?;
    receiver.answer(|it| response(if it.line.ends_with("/stuck") { "404 No" } else { "200 OK" }));
    let server = format!("http://{}/${{topic}}", receiver.address);
    create_link(&a, &json!({ "name": "h", "protocol": "http", "server": server, "send": ["#"] }))?;
    running(&a, "h")?;
    let mut meter = Client::simple(a.nodes[2].mqtt_port(), "meter")?;
    assert!(meter.publish("stuck", b"", 1)? < 0x80);
    publish(&a.nodes[2], "ok", 0..DELIVERED)?;
    metrics_become(&a.nodes[2], "h", |it| it["forwarding"]["success"] == DELIVERED)?;
    // The copies learn of deliveries several times a second.
    std::thread::sleep(Duration::from_secs(2));
    a.nodes[2].kill();
    drop(receiver.take_requests());
    receiver.answer(|_| response("200 OK"));
    receiver.accepted(1)?;
    metrics_become(&a.nodes[0], "h", |it| it["buffer"]["messages"] == 0)?;
    let repeated = receiver.requests().iter().filter(|it| it.line.ends_with("/ok")).count();
    assert!(repeated < usize::from(DELIVERED) / 5, "{repeated} were sent again");
    Ok(())
}
