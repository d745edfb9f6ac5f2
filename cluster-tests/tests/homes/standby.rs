//! Planned moves of a home: the next primary loads the sessions in advance (a standby), while the
//! current primary keeps serving.

use anyhow::ensure;
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::{collect, destroy, is_elsewhere, offline_session, publish, wait_for_home};

fn total(node: &Node, path: &str, name: &str, expected: i64) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let sum = node.rest().get(&format!("/{path}?aggregate=true"))?.expect(200)?;
        ensure!(sum[0][name] == expected, "{name}: {}", sum[0][name]);
        Ok(())
    })
}

fn drain_path(node: &Node) -> String {
    format!("/nodes/{}/drain", node.options.name)
}

/// Drains the first node, and waits until the home's next primary has loaded `sessions` sessions in
/// advance. A fail point keeps that node from reporting that it is ready, so the home does not move
/// yet.
fn held_before_the_move(cluster: &Cluster, sessions: i64) -> anyhow::Result<()> {
    hold(cluster, "return")?;
    cluster.nodes[0].rest().post(&drain_path(&cluster.nodes[0]), &json!({}))?.expect(200)?;
    total(&cluster.nodes[1], "stats", "sessions", 2 * sessions)
}

fn hold(cluster: &Cluster, actions: &str) -> anyhow::Result<()> {
    cluster.nodes[1..].iter().try_for_each(|node| node.fail_point("homes::standby", actions))
}

#[test]
fn changes_made_while_the_next_primary_preloads_sessions_survive_the_move() -> anyhow::Result<()> {
    let cluster = Cluster::start("prepares", 3)?;
    let (primary, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    for name in ["grows", "reads", "switches", "ends"] {
        offline_session(primary, name)?;
        publish(other, name, 0..3)?;
    }
    held_before_the_move(&cluster, 4)?;
    publish(other, "grows", 3..6)?;
    ["reads", "switches"].iter().try_for_each(|name| collect(other, name, 0..3))?;
    let (mut client, _) =
        Client::connect(other.mqtt_port(), &Connect::new("switches").persistent())?;
    client.unsubscribe("switches")?;
    client.subscribe("grows", 2)?;
    client.disconnect()?;
    Client::simple(other.mqtt_port(), "ends")?.disconnect()?;
    hold(&cluster, "off")?;
    wait_for_home(other, "n1", is_elsewhere)?;
    total(other, "metrics", "home_standbys_used", 1)?;
    publish(other, "grows", 6..8)?;
    for topic in ["switches", "ends"] {
        assert_eq!(
            Client::simple(other.mqtt_port(), "")?.publish(topic, b"x", 1)?,
            0x10,
            "{topic}"
        );
    }
    collect(other, "grows", 0..8)?;
    collect(other, "switches", 6..8)?;
    collect(other, "reads", 0..0)?;
    total(other, "stats", "sessions", 3)
}

#[test]
fn cancelled_drain_discards_the_preloaded_sessions_and_a_new_drain_works() -> anyhow::Result<()> {
    let cluster = Cluster::start("cancels", 3)?;
    let (primary, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    offline_session(primary, "s")?;
    publish(other, "s", 0..3)?;
    held_before_the_move(&cluster, 1)?;
    primary.rest().delete(&drain_path(primary))?.expect(200)?;
    total(other, "stats", "sessions", 1)?;
    held_before_the_move(&cluster, 1)?;
    hold(&cluster, "off")?;
    wait_for_home(other, "n1", is_elsewhere)?;
    collect(other, "s", 0..3)
}

#[test]
fn client_gets_no_error_connack_while_its_home_returns_after_a_drain() -> anyhow::Result<()> {
    let cluster = Cluster::start("returns", 3)?;
    let (primary, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    offline_session(primary, "s")?;
    primary.rest().post(&drain_path(primary), &json!({}))?.expect(200)?;
    wait_for_home(other, "n1", is_elsewhere)?;
    primary.fail_point("homes::standby", "return")?;
    primary.rest().delete(&drain_path(primary))?.expect(200)?;
    let connect = Connect::new("s").persistent();
    let (mut client, _) = Client::connect(primary.mqtt_port(), &connect)?;
    primary.fail_point("homes::serve", "sleep(1000)")?;
    primary.fail_point("homes::standby", "off")?;
    client.expect_close(WAIT_TIMEOUT)?;
    let answer = Client::try_connect(primary.mqtt_port(), &connect).map(|(_, packet)| packet);
    ensure!(matches!(answer, Err(_) | Ok(Packet::ConnAck { code: 0, .. })), "{answer:?}");
    collect(primary, "s", 0..0)
}

#[test]
fn home_move_survives_the_loss_of_any_node_while_sessions_are_preloaded() -> anyhow::Result<()> {
    for victim in 0..3 {
        let mut cluster = Cluster::start("dies", 3)?;
        offline_session(&cluster.nodes[0], "s")?;
        held_before_the_move(&cluster, 1)?;
        publish(&cluster.nodes[1], "s", 0..3)?;
        destroy(&mut cluster.nodes[victim])?;
        let survivor = &cluster.nodes[if victim == 1 { 2 } else { 1 }];
        survivor.fail_point("homes::standby", "off")?;
        wait_for_home(survivor, "n1", is_elsewhere)?;
        collect(survivor, "s", 0..3)?;
    }
    Ok(())
}

#[test]
fn failover_after_compaction_of_a_large_journal_keeps_all_queued_messages() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("ahead", 3)?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    let mut fill = |name: &str| -> anyhow::Result<()> {
        offline_session(&cluster.nodes[0], name)?;
        for number in 0..40 {
            ensure!(publisher.publish(name, &vec![number; 900_000], 1)? == 0);
        }
        Ok(())
    };
    fill("kept")?;
    for _ in 0..3 {
        fill("garbage")?;
        Client::simple(cluster.nodes[0].mqtt_port(), "garbage")?.disconnect()?;
    }
    fill("last")?;
    destroy(&mut cluster.nodes[0])?;
    for name in ["kept", "last"] {
        let connect = Connect::new(name).persistent();
        let (mut client, _) =
            eventually(WAIT_TIMEOUT, || Client::connect(cluster.nodes[1].mqtt_port(), &connect))?;
        for number in 0..40 {
            ensure!(client.payload()? == vec![number; 900_000], "{name} #{number}");
        }
    }
    Ok(())
}
