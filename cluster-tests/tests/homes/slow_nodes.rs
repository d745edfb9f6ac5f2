//! A node that is slow or half reachable steps aside, and a cluster of slow nodes moves nothing.

use std::time::Duration;

use anyhow::ensure;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{
    Cluster, Fault, FaultProxy, Node, NodeOptions, WAIT_TIMEOUT, eventually, free_port,
};
use serde_json::json;

use crate::links::linked_with_backlog;
use crate::{collect, is_elsewhere, offline_session, publish, wait_for_home, with};

/// Gives the Raft log some work, which a healthy disk would finish at once.
fn write(through: &Node) -> anyhow::Result<()> {
    Client::simple(through.mqtt_port(), "")?.publish_retained("written", b"x", 1).map(drop)
}

fn wait_for_alarm(node: &Node, name: &str, says: &str) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        write(node)?;
        let alarms = node.rest().get("/alarms")?;
        alarms.expect_text(200, name).and(alarms.expect_text(200, says))
    })
}

fn wait_until_aside(node: &Node) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || node.rest().get("/readyz")?.expect_text(503, "has stepped aside"))
}

fn lead(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        if cluster.nodes[cluster.leader()?].options.name != node.options.name {
            node.rest().post("/cluster/transfer_leader", &json!({"node": node.options.name}))?;
            anyhow::bail!("{} does not lead", node.options.name);
        }
        Ok(())
    })
}

#[test]
fn follower_with_a_slow_disk_steps_aside_and_returns_on_probation() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("aside", 3, &with("session.balance_delay = 2s"))?;
    let [healthy, other, slow] = &cluster.nodes[..] else { unreachable!() };
    offline_session(slow, "s")?;
    publish(healthy, "s", 0..5)?;
    let (mut clean, mut bystander) =
        (Client::simple(slow.mqtt_port(), "clean")?, Client::simple(other.mqtt_port(), "stays")?);
    slow.fail_point("disk::sync", "sleep(1500)")?;
    wait_for_alarm(healthy, "node_slow", "a sync of its disk takes")?;
    wait_until_aside(slow)?;
    clean.expect_close(WAIT_TIMEOUT)?;
    ensure!(Client::simple(slow.mqtt_port(), "new").is_err());
    assert_eq!(slow.metric("spanmq_stepped_aside")?, 1.0);
    wait_for_home(healthy, "n3", is_elsewhere)?;
    wait_for_home(healthy, "n1", |home| home["advice"].to_string().contains("has stepped aside"))?;
    publish(healthy, "s", 5..10)?;
    collect(other, "s", 0..10)?;

    slow.fail_point("disk::sync", "off")?;
    wait_for_home(healthy, "n3", |home| home["server"] == home["home"] && home["state"] == "ok")?;
    ensure!(slow.log().contains("returns on probation"));
    Client::simple(slow.mqtt_port(), "new")?;
    bystander.expect_idle()?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(!healthy.rest().get("/alarms")?.text.contains("node_slow"));
        Ok(())
    })
}

#[test]
fn leader_with_a_slow_disk_passes_the_leadership_on() -> anyhow::Result<()> {
    let cluster = Cluster::start("slow-leader", 3)?;
    lead(&cluster, &cluster.nodes[0])?;
    cluster.nodes[0].fail_point("disk::sync", "sleep(550)")?;
    wait_for_alarm(&cluster.nodes[1], "node_slow", "n1@")?;
    wait_until_aside(&cluster.nodes[0])?;
    ensure!(cluster.leader()? != 0);
    Ok(())
}

#[test]
fn link_backlog_of_a_node_that_has_stepped_aside_is_delivered() -> anyhow::Result<()> {
    let (a, mut b) = linked_with_backlog(&Setup::default().config("cluster.lost_after = 1h"))?;
    a.nodes[2].fail_point("disk::sync", "sleep(700)")?;
    wait_for_alarm(&a.nodes[0], "node_slow", "n3@")?;
    wait_until_aside(&a.nodes[2])?;
    b.nodes[0].start()?;
    collect(&b.nodes[0], "s", 0..20)?;
    wait_until_aside(&a.nodes[2])
}

#[test]
fn leader_that_nobody_can_dial_steps_aside() -> anyhow::Result<()> {
    let (mut cluster, port) = (Cluster::start("walled", 2)?, free_port()?);
    let door = FaultProxy::start(port)?;
    let options = with(&format!("cluster.advertise = \"{}\"", door.address()));
    cluster.add(&NodeOptions { listen_cluster: Some(port), ..options })?;
    cluster.wait_for_copies()?;
    let walled = &cluster.nodes[2];
    offline_session(walled, "s")?;
    publish(&cluster.nodes[0], "s", 0..5)?;
    lead(&cluster, walled)?;
    door.set(Fault::reset());
    wait_until_aside(walled)?;
    ensure!(walled.log().contains("a majority cannot reach its cluster port"));
    collect(&cluster.nodes[1], "s", 0..5)?;
    door.heal();
    eventually(WAIT_TIMEOUT, || Client::simple(walled.mqtt_port(), "new")).map(drop)
}

#[test]
fn slow_node_keeps_the_only_copy_of_its_sessions_until_they_have_moved() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("only-copy", 3, &NodeOptions::without_copies())?;
    offline_session(&cluster.nodes[2], "s")?;
    publish(&cluster.nodes[0], "s", 0..5)?;
    cluster.nodes[2].fail_point("disk::sync", "sleep(600)")?;
    wait_for_alarm(&cluster.nodes[0], "node_slow", "n3@")?;
    wait_until_aside(&cluster.nodes[2])?;
    collect(&cluster.nodes[1], "s", 0..5)
}

#[test]
fn nodes_stay_ready_and_report_overload_if_most_are_slow() -> anyhow::Result<()> {
    let cluster = Cluster::start("all-slow", 3)?;
    lead(&cluster, &cluster.nodes[0])?;
    offline_session(&cluster.nodes[2], "s")?;
    cluster.nodes[1..].iter().try_for_each(|it| it.fail_point("disk::sync", "sleep(550)"))?;
    wait_for_alarm(&cluster.nodes[0], "cluster_overloaded", "a sync of its disk takes")?;
    for node in &cluster.nodes {
        node.rest().get("/readyz")?.expect_text(200, "ok")?;
        assert_eq!(node.metric("spanmq_home_takeovers_total")?, 0.0);
        ensure!(!node.log().contains("steps aside"));
    }
    collect(&cluster.nodes[0], "s", 0..0)
}

#[test]
fn follower_whose_syncs_outlast_a_heartbeat_keeps_up_with_many_entries() -> anyhow::Result<()> {
    let cluster = Cluster::start("keeps-up", 3)?;
    offline_session(&cluster.nodes[2], "s")?;
    cluster.nodes[2].fail_point("disk::sync", "sleep(200)")?;
    let mut sensor = Client::simple(cluster.nodes[0].mqtt_port(), "sensor")?;
    for number in 0..100 {
        ensure!(sensor.publish_retained("value", &[number], 1)? < 0x80);
        std::thread::sleep(Duration::from_millis(5));
    }
    let resumed = Client::connect(cluster.nodes[1].mqtt_port(), &Connect::new("s").persistent())?;
    ensure!(resumed.1);
    Ok(())
}
