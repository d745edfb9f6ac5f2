//! Replicated sessions while the cluster grows or shrinks, and while nodes are drained or replaced.

use std::collections::BTreeSet;

use anyhow::ensure;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, on_node};
use cluster_tests::streams::{self, Load};
use serde_json::Value;

use crate::{
    collect, destroy, is_elsewhere, offline_session, publish, under_load, wait_for_home, with,
};

fn copies(home: &Value) -> impl Iterator<Item = &Value> {
    home["copies"].as_array().into_iter().flatten()
}

#[test]
fn sessions_are_copied_gradually_to_new_nodes_while_clients_stay_online() -> anyhow::Result<()> {
    let options = with("session { copies = 3, copy_rate = 1MB }");
    let mut cluster = Cluster::start_with("grows", 1, &options)?;
    offline_session(&cluster.nodes[0], "large")?;
    offline_session(&cluster.nodes[0], "s")?;
    let (mut client, _) =
        Client::connect(cluster.nodes[0].mqtt_port(), &Connect::new("stays").persistent())?;
    for _ in 0..24 {
        client.publish("large", &vec![1; 250_000], 1)?;
    }
    let (status, _) = on_node(&cluster.nodes[0], &["cluster", "status"], 0)?;
    ensure!(status.contains("Three copies need three nodes"), "{status}");
    cluster.add(&options)?;
    cluster.add(&options)?;
    let is_under_way =
        |copy: &Value| copy["progress"].as_f64().is_some_and(|it| it > 0.1 && it < 1.0);
    wait_for_home(&cluster.nodes[0], "n1", |home| {
        home["state"] == "copying" && copies(home).any(is_under_way)
    })?;
    publish(&cluster.nodes[1], "s", 0..5)?;
    on_node(
        &cluster.nodes[0],
        &["cluster", "status", "--wait", "healthy", "--timeout", "120s"],
        0,
    )?;
    assert_eq!(client.publish("s", &[5], 2)?, 0);
    destroy(&mut cluster.nodes[0])?;
    collect(&cluster.nodes[1], "s", 0..6)
}

#[test]
fn drain_moves_the_home_and_cancelling_moves_it_back_leaving_no_extra_sessions()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start("drains", 3)?;
    under_load(&mut cluster, |cluster, _| {
        for node in &cluster.nodes {
            on_node(node, &["cluster", "drain", "--timeout", "120s"], 0)?;
            wait_for_home(node, &node.options.name, is_elsewhere)?;
            on_node(node, &["cluster", "drain", "--cancel"], 0)?;
            wait_for_home(node, &node.options.name, |home| {
                home["state"] == "ok" && !is_elsewhere(home)
            })?;
        }
        Ok(())
    })?;
    eventually(WAIT_TIMEOUT, || {
        let sum = cluster.nodes[0].rest().get("/stats?aggregate=true")?.expect(200)?;
        let gauges = ["sessions", "subscriptions", "clients", "clients_carried", "homes_served"]
            .map(|name| sum[0][name].as_i64());
        ensure!(gauges == [24, 16, 0, 0, 3].map(Some), "{sum}");
        Ok(())
    })
}

#[test]
fn home_of_a_removed_member_lasts_until_its_last_session_ends() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("replaced", 3)?;
    offline_session(&cluster.nodes[2], "s")?;
    destroy(&mut cluster.nodes[2])?;
    on_node(&cluster.nodes[0], &["cluster", "remove", "n3@127.0.0.1", "--yes"], 0)?;
    publish(&cluster.nodes[0], "s", 0..5)?;
    cluster.add(&NodeOptions::default())?;
    cluster.add(&NodeOptions::default())?;
    cluster.wait_for_copies()?;
    on_node(&cluster.nodes[1], &["cluster", "leave", "--yes", "--timeout", "120s"], 0)?;
    cluster.nodes[1].wait_exit(WAIT_TIMEOUT)?;
    on_node(
        &cluster.nodes[0],
        &["cluster", "status", "--wait", "healthy", "--timeout", "120s"],
        0,
    )?;
    // Let the empty home of n2 end first. If n1 had it, it would wait for that node.
    eventually(WAIT_TIMEOUT, || {
        let homes = cluster.nodes[0].rest().get("/cluster/homes")?.text;
        ensure!(!homes.contains("n2@127.0.0.1"), "{homes}");
        Ok(())
    })?;
    destroy(&mut cluster.nodes[0])?;
    collect(&cluster.nodes[3], "s", 0..5)?;
    Client::simple(cluster.nodes[3].mqtt_port(), "s")?.disconnect()?;
    eventually(WAIT_TIMEOUT, || {
        let homes = cluster.nodes[4].rest().get("/cluster/homes")?.text;
        ensure!(!homes.contains("(removed)"), "{homes}");
        Ok(())
    })
}

#[test]
fn stale_mirror_is_not_used_after_reducing_copies_to_one() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("fewer", 3, &with("session.copies = 3"))?;
    offline_session(&cluster.nodes[0], "s")?;
    publish(&cluster.nodes[1], "s", 0..5)?;
    for place in 0..3 {
        let node = &mut cluster.nodes[place];
        node.stop()?;
        node.write_config("session.copies = 1")?;
        node.start()?;
        wait_for_home(node, "n1", |home| !is_elsewhere(home) && copies(home).count() == 1)?;
        if place == 0 {
            let advises = |home: &Value| home["advice"].to_string().contains("the same `session");
            wait_for_home(&cluster.nodes[1], "n1", advises)?;
        }
    }
    collect(&cluster.nodes[0], "s", 0..5)?;
    destroy(&mut cluster.nodes[0])?;
    on_node(&cluster.nodes[1], &["cluster", "remove", "n1@127.0.0.1", "--yes"], 0)?;
    let connect = Connect::new("s").persistent();
    eventually(WAIT_TIMEOUT, || Client::connect(cluster.nodes[1].mqtt_port(), &connect))?
        .0
        .expect_silence()
}

#[test]
fn home_copies_move_to_new_members_so_that_each_zone_has_one() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("zones", 3, &with("node.zone = a"))?;
    cluster.add(&with("node.zone = b"))?;
    cluster.add(&with("node.zone = c"))?;
    for node in &cluster.nodes {
        wait_for_home(node, &node.options.name, |home| {
            let zones: BTreeSet<_> = copies(home).map(|copy| copy["zone"].as_str()).collect();
            home["state"] == "ok"
                && copies(home).count() == 3
                && zones == ["a", "b", "c"].map(Some).into()
        })?;
    }
    Ok(())
}

#[test]
fn recovering_a_cluster_from_one_node_keeps_the_session_queues_of_all_nodes() -> anyhow::Result<()>
{
    let mut cluster = Cluster::start("last", 3)?;
    for (node, name) in cluster.nodes.iter().zip(["a", "b", "c"]) {
        offline_session(node, name)?;
        publish(node, name, 0..5)?;
    }
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let (last, dir) = (&cluster.nodes[0], cluster.nodes[0].data_dir().display().to_string());
    on_node(last, &["cluster", "recover", "--data-dir", &dir, "--yes"], 0)?;
    cluster.nodes[0].start()?;
    ["a", "b", "c"].iter().try_for_each(|name| collect(&cluster.nodes[0], name, 0..5))
}

#[test]
fn messages_queued_before_a_rolling_restart_survive_a_later_loss_of_their_node()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start("restarts", 3)?;
    offline_session(&cluster.nodes[0], "s")?;
    publish(&cluster.nodes[0], "s", 0..5)?;
    let load = Load::new(cluster.nodes.iter().map(Node::mqtt_port).collect());
    let (publishers, subscribers) = streams::clients(4);
    let restart = |node: &mut Node| {
        load.wait_running()?;
        on_node(node, &["cluster", "drain", "--timeout", "120s"], 0)?;
        node.stop()?;
        node.start()?;
        on_node(node, &["cluster", "status", "--wait", "healthy", "--timeout", "120s"], 0).map(drop)
    };
    streams::run(&load, publishers, subscribers, || {
        cluster.nodes.iter_mut().try_for_each(restart)
    })?
    .check_complete()?;
    destroy(&mut cluster.nodes[0])?;
    collect(&cluster.nodes[1], "s", 0..5)
}

#[test]
fn group_messages_are_redistributed_only_once_when_a_home_moves() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("regroups", 3)?;
    on_node(&cluster.nodes[0], &["cluster", "status", "--wait", "healthy"], 0)?;
    let join = |node: &Node, name| {
        let connect = Connect::new(name).persistent();
        let (mut member, _) =
            eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), &connect))?;
        member.subscribe("$share/g/t", 1)?;
        anyhow::Ok(member)
    };
    // This group member never acknowledges a message.
    let _silent = join(&cluster.nodes[2], "silent")?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
    for number in 0..5 {
        assert_eq!(publisher.publish("t", &[number], 1)?, 0);
    }
    let mut other = join(&cluster.nodes[1], "other")?;
    cluster.nodes[2].stop()?;
    for number in 0..5 {
        assert_eq!(other.payload()?, [number]);
    }
    let mut back = join(&cluster.nodes[0], "silent")?;
    back.expect_silence()?;
    back.disconnect()?;
    other.expect_silence()
}
