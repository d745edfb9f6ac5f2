//! A node that is slow or half reachable steps aside, and a cluster of slow nodes moves nothing.

use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{
    Cluster, Fault, FaultProxy, Node, NodeOptions, WAIT_TIMEOUT, eventually, free_port, on_node,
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

/// Makes the syncs of the third node take `ms`, and waits until it has stepped aside.
fn slow_down_third(cluster: &Cluster, ms: u32) -> anyhow::Result<()> {
    cluster.nodes[2].fail_point("disk::sync", &format!("sleep({ms})"))?;
    wait_for_alarm(&cluster.nodes[0], "node_slow", "n3@")?;
    wait_until_aside(&cluster.nodes[2])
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
    wait_for_alarm(healthy, "node_slow", "n3@")?;
    // Slow syncs also delay the Raft log, and the alarm names whichever symptom was worse.
    let alarms = healthy.rest().get("/alarms")?.text;
    let symptoms = ["a sync of its disk takes", "it applies the Raft log late by"];
    ensure!(symptoms.iter().any(|it| alarms.contains(it)), "{alarms}");
    wait_until_aside(slow)?;
    clean.expect_close(WAIT_TIMEOUT)?;
    ensure!(Client::simple(slow.mqtt_port(), "new").is_err());
    assert_eq!(slow.metric("spanmq_stepped_aside")?, 1.0);
    wait_for_home(healthy, "n3", is_elsewhere)?;
    wait_for_home(healthy, "n1", |home| home["advice"].to_string().contains("has stepped aside"))?;
    publish(healthy, "s", 5..10)?;
    collect(other, "s", 0..10)?;
    // The node that has taken the home over knows the cause, and is not blamed.
    eventually(WAIT_TIMEOUT, || {
        healthy.rest().get("/cluster/homes")?.expect_text(200, r#""probation_s":2"#)
    })?;
    assert_eq!(healthy.rest().nodes_with_alarm("node_slow")?, [&*slow.options.name]);
    let (status, _) = on_node(healthy, &["cluster", "status"], 0)?;
    let shown = status.lines().filter_map(|line| line.split_whitespace().nth(1));
    assert_eq!(shown.filter(|it| *it == "slow").count(), 1, "{status}");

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
    slow_down_third(&a, 700)?;
    b.nodes[0].start()?;
    collect(&b.nodes[0], "s", 0..20)?;
    wait_until_aside(&a.nodes[2])
}

/// Kills the node `victim` while the third is aside. The remaining healthy one must keep serving.
fn survives_a_death_beside_a_slow_node(victim: usize) -> anyhow::Result<()> {
    let mut cluster = Cluster::start("second", 3)?;
    lead(&cluster, &cluster.nodes[0])?;
    offline_session(&cluster.nodes[1 - victim], "s")?;
    slow_down_third(&cluster, 550)?;
    publish(&cluster.nodes[1 - victim], "s", 0..5)?;
    cluster.nodes[victim].kill();
    let survivor = &cluster.nodes[1 - victim];
    eventually(WAIT_TIMEOUT, || write(survivor))?;
    publish(survivor, "s", 5..10)?;
    collect(survivor, "s", 0..10)
}

#[test]
fn cluster_survives_the_death_of_its_leader_while_a_node_is_aside() -> anyhow::Result<()> {
    survives_a_death_beside_a_slow_node(0)
}

#[test]
fn cluster_survives_the_death_of_a_follower_while_a_node_is_aside() -> anyhow::Result<()> {
    survives_a_death_beside_a_slow_node(1)
}

#[test]
fn leader_is_elected_although_every_vote_outlasts_the_election_timeout() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("slow-votes", 3)?;
    lead(&cluster, &cluster.nodes[0])?;
    cluster.nodes[1..].iter().try_for_each(|it| it.fail_point("disk::sync", "sleep(450)"))?;
    cluster.nodes[0].kill();
    eventually(WAIT_TIMEOUT, || write(&cluster.nodes[1]))
}

#[test]
fn slow_node_is_elected_if_only_it_has_the_latest_entries() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("longest-log", 3)?;
    lead(&cluster, &cluster.nodes[0])?;
    cluster.nodes[1].kill();
    eventually(WAIT_TIMEOUT, || write(&cluster.nodes[0]))?;
    cluster.nodes[2].fail_point("disk::sync", "sleep(450)")?;
    cluster.nodes[0].kill();
    cluster.nodes[1].start()?;
    eventually(WAIT_TIMEOUT, || write(&cluster.nodes[1]))
}

#[test]
fn hung_node_publishes_no_will_of_a_session_that_has_resumed_elsewhere() -> anyhow::Result<()> {
    const EXPIRY_S: u32 = 15;
    let cluster = Cluster::start("stale-will", 3)?;
    let [healthy, _, hung] = &cluster.nodes[..] else { unreachable!() };
    lead(&cluster, healthy)?;
    let mut watcher = Client::simple(healthy.mqtt_port(), "watcher")?;
    watcher.subscribe("will", 0)?;
    let mut device = Connect::new("device").will("will", b"gone", 0, false);
    device = device.property(Property::Four(0x11, EXPIRY_S));
    device.resume = true;
    let _first = Client::connect(hung.mqtt_port(), &device)?;
    cluster.wait_for_copies()?;
    hung.fail_point("disk::sync", "pause")?;
    hung.fail_point("disk::write", "pause")?;
    wait_for_alarm(healthy, "node_slow", "n3@")?;
    let expires = Instant::now() + Duration::from_secs(EXPIRY_S.into());
    let (mut resumed, is_present) =
        eventually(WAIT_TIMEOUT, || Client::connect(healthy.mqtt_port(), &device))?;
    ensure!(is_present);
    std::thread::sleep((expires + Duration::from_secs(2)).duration_since(Instant::now()));
    watcher.expect_silence()?;
    resumed.expect_idle()
}

#[test]
fn alarm_of_a_slow_node_ends_when_that_is_removed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("former", 3)?;
    slow_down_third(&cluster, 550)?;
    // The node logs its alarm once that is replicated.
    eventually(WAIT_TIMEOUT, || {
        ensure!(cluster.nodes[2].log().contains("alarm=\"node_slow\""));
        Ok(())
    })?;
    cluster.nodes[2].kill();
    let name = &cluster.nodes[2].options.name;
    eventually(WAIT_TIMEOUT, || {
        on_node(&cluster.nodes[0], &["cluster", "remove", name, "--yes"], 0)
    })?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(cluster.nodes[0].rest().nodes_with_alarm("node_slow")?.is_empty());
        Ok(())
    })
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
    slow_down_third(&cluster, 1_000)?;
    // It gives up its clients only once, when it has nothing left to move.
    wait_for_home(&cluster.nodes[0], "n3", is_elsewhere)?;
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
fn leader_stays_if_all_syncs_outlast_the_election_timeout() -> anyhow::Result<()> {
    let cluster = Cluster::start("slow-storage", 3)?;
    let (leader, at) = (&cluster.nodes[cluster.leader()?], (cluster.leader()? + 1) % 3);
    let view = || cluster.nodes[at].rest().get("/cluster")?.expect(200);
    let mut sensor = Client::simple(leader.mqtt_port(), "sensor")?;
    let before = view()?;
    cluster.nodes.iter().try_for_each(|it| it.fail_point("disk::sync", "sleep(1500)"))?;
    // The write can time out, and is committed nevertheless.
    sensor.publish_retained("written", b"x", 1)?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(view()?["applied"] != before["applied"]);
        Ok(())
    })?;
    assert_eq!(view()?["term"], before["term"]);
    Ok(())
}

#[test]
fn leader_whose_disk_alone_hangs_is_replaced() -> anyhow::Result<()> {
    let cluster = Cluster::start("hung-leader", 3)?;
    let hung = cluster.leader()?;
    cluster.nodes[hung].fail_point("disk::sync", "pause")?;
    eventually(WAIT_TIMEOUT, || write(&cluster.nodes[(hung + 1) % 3]))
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
