//! Homes with one copy: they move through a temporary mirror, and are adopted if their node is gone.

use anyhow::{Context, ensure};
use cluster_tests::chaos::grid::{Grid, Hop};
use cluster_tests::chaos::plan::Plan;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{
    Cluster, Fault, Node, NodeOptions, WAIT_TIMEOUT, eventually, on_node,
};

use crate::{
    PUBCOMP, PUBREC, PUBREL, collect, destroy, is_elsewhere, offline_session, publish,
    wait_for_home, with,
};

fn resume(port: u16, name: &str) -> anyhow::Result<Client> {
    let connect = Connect::new(name).persistent();
    let (client, present) = eventually(WAIT_TIMEOUT, || Client::connect(port, &connect))?;
    ensure!(present, "the session of {name} is gone");
    Ok(client)
}

/// Reads exactly the messages `numbers`, in this order.
fn read(client: &mut Client, numbers: std::ops::Range<u8>) -> anyhow::Result<()> {
    for number in numbers {
        assert_eq!(client.payload().with_context(|| format!("message {number}"))?, [number]);
    }
    client.expect_silence()
}

fn until_delivered(node: &Node) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        ensure!(node.data_dir().join("old-queues").read_dir()?.count() == 0, "a journal is left");
        Ok(())
    })
}

fn until_lost(node: &Node, reason: &str, messages: f64) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let lost = node.metric(&format!("spanmq_messages_lost_total{{reason=\"{reason}\"}}"))?;
        ensure!(lost == messages, "{lost} messages are counted as {reason}");
        Ok(())
    })
}

#[test]
fn queue_of_a_session_that_expired_while_its_node_was_dead_is_announced() -> anyhow::Result<()> {
    let config = Some("session.copies = 1, cluster.lost_after = 6s".to_owned());
    let options = NodeOptions { config, ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("expires", 3, &options)?;
    let connect = Connect { resume: true, ..Connect::new("s").property(Property::Four(0x11, 3)) };
    let mut silent = Client::connect(cluster.nodes[2].mqtt_port(), &connect)?.0;
    silent.subscribe("s", 1)?;
    publish(&cluster.nodes[0], "s", 0..10)?;
    cluster.nodes[2].kill();
    eventually(WAIT_TIMEOUT, || cluster.nodes[0].rest().get("/clients/s")?.expect(404))?;
    cluster.nodes[2].start()?;
    until_lost(&cluster.nodes[2], "session_ended", 10.0)?;
    eventually(WAIT_TIMEOUT, || {
        cluster.nodes[2].rest().get("/alarms")?.expect_text(200, "the session has expired")
    })
}

// P1: no acknowledged message is lost.
#[test]
fn session_resumes_while_its_node_is_dead_and_gets_its_old_queue_once() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("adopts", 3, &NodeOptions::without_copies())?;
    ["s", "away", "restarts"]
        .iter()
        .try_for_each(|name| offline_session(&cluster.nodes[2], name))?;
    ["s", "away", "restarts"]
        .iter()
        .try_for_each(|name| publish(&cluster.nodes[0], name, 0..10))?;
    cluster.nodes[2].kill();
    publish(&cluster.nodes[0], "s", 10..30)?;
    let mut client = resume(cluster.nodes[1].mqtt_port(), "s")?;
    read(&mut client, 10..30)?;
    client.disconnect()?;
    let warned = |node: &Node| node.log().matches("the only copy of a home is unreachable").count();
    ensure!(cluster.nodes.iter().any(|node| warned(node) > 0), "no node logged the adoption");
    Client::simple(cluster.nodes[1].mqtt_port(), "restarts")?.disconnect()?;
    offline_session(&cluster.nodes[1], "restarts")?;
    cluster.nodes[2].start()?;
    until_delivered(&cluster.nodes[2])?;
    until_lost(&cluster.nodes[2], "discarded", 10.0)?;
    wait_for_home(&cluster.nodes[0], "n3", |home| home["state"] == "ok" && !is_elsewhere(home))?;
    cluster.nodes[2].kill();
    cluster.nodes[2].start()?;
    collect(&cluster.nodes[0], "s", 0..10)?;
    collect(&cluster.nodes[0], "away", 0..10)?;
    collect(&cluster.nodes[0], "restarts", 0..0)
}

// P3: the other node keeps its lease for a moment, and can propose. Only the return would commit that.
#[test]
fn restart_of_one_of_two_nodes_keeps_the_order_of_its_queues() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("pair", 2)?;
    offline_session(&cluster.nodes[1], "s")?;
    publish(&cluster.nodes[0], "s", 0..10)?;
    cluster.nodes[1].stop()?;
    let connect = Connect::new("s").persistent();
    ensure!(Client::connect(cluster.nodes[0].mqtt_port(), &connect).is_err(), "no quorum");
    cluster.nodes[1].start()?;
    wait_for_home(&cluster.nodes[0], "n2", |home| home["state"] == "ok")?;
    eventually(WAIT_TIMEOUT, || Client::simple(cluster.nodes[0].mqtt_port(), ""))?;
    publish(&cluster.nodes[0], "s", 10..20)?;
    collect(&cluster.nodes[0], "s", 0..20)?;
    ensure!(!cluster.nodes[0].log().contains("the only copy of a home is unreachable"));
    Ok(())
}

#[test]
fn retained_value_in_an_old_queue_is_followed_by_the_newest() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("late", 3, &NodeOptions::without_copies())?;
    let mut watcher =
        Client::connect(cluster.nodes[2].mqtt_port(), &Connect::new("s").persistent())?.0;
    watcher.subscribe("state/#", 1)?;
    watcher.disconnect()?;
    let mut device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
    let mut retain = |topic, value| {
        eventually(WAIT_TIMEOUT, || {
            ensure!(device.publish_retained(topic, &[value], 1)? == 0, "refused");
            Ok(())
        })
    };
    retain("state/changes", 0)?;
    retain("state/stays", 1)?;
    cluster.nodes[2].kill();
    let mut watcher = resume(cluster.nodes[1].mqtt_port(), "s")?;
    retain("state/changes", 2)?;
    while watcher.payload()? != [2] {}
    watcher.payloads_until_silence()?;
    watcher.disconnect()?;
    cluster.nodes[2].start()?;
    until_delivered(&cluster.nodes[2])?;
    wait_for_home(&cluster.nodes[0], "n3", |home| home["state"] == "ok" && !is_elsewhere(home))?;
    collect(&cluster.nodes[0], "s", 0..3)
}

// P1, P2: the node crashes after it has delivered the queue, before the directory knows that.
#[test]
fn old_queue_that_is_delivered_again_does_not_duplicate_qos_2() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("again", 3, &NodeOptions::without_copies())?;
    offline_session(&cluster.nodes[2], "s")?;
    publish(&cluster.nodes[0], "s", 0..10)?;
    cluster.nodes[2].kill();
    resume(cluster.nodes[1].mqtt_port(), "s")?.disconnect()?;
    cluster.nodes[2].options.env.push(("FAILPOINTS".into(), "sessions::drained=return".into()));
    cluster.nodes[2].start()?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(cluster.nodes[2].log().contains("an old session journal must wait"));
        Ok(())
    })?;
    cluster.nodes[2].kill();
    cluster.nodes[2].options.env.pop();
    cluster.nodes[2].start()?;
    until_delivered(&cluster.nodes[2])?;
    cluster.wait_for_copies()?;
    collect(&cluster.nodes[0], "s", 0..10)
}

/// A client holds the packet ID of an unreleased QoS 2 message when its session loses its journal. It
/// would discard a later message with that ID as a duplicate.
fn held_packet_id_is_not_used_again(
    mut cluster: Cluster,
    lose_journal: impl FnOnce(&mut Node) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    offline_session(&cluster.nodes[2], "s")?;
    let mut client = resume(cluster.nodes[2].mqtt_port(), "s")?;
    publish(&cluster.nodes[0], "s", 0..1)?;
    let held = client.read_publish()?.id;
    lose_journal(&mut cluster.nodes[2])?;
    let mut client = resume(cluster.nodes[1].mqtt_port(), "s")?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
    for number in 0..300 {
        assert_eq!(publisher.publish("s", b"new", 2)?, 0);
        let id = client.read_publish()?.id;
        assert_ne!(id, held, "message {number}");
        client.ack(PUBREC, id)?;
        client.read_ack(PUBREL)?;
        client.ack(PUBCOMP, id)?;
    }
    Ok(())
}

// P1
#[test]
fn adopted_session_avoids_the_packet_ids_that_its_client_may_hold() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("held", 3, &NodeOptions::without_copies())?;
    held_packet_id_is_not_used_again(cluster, |node| {
        node.kill();
        Ok(())
    })
}

// P1
#[test]
fn restarted_session_in_memory_avoids_the_packet_ids_that_its_client_may_hold() -> anyhow::Result<()>
{
    let cluster = Cluster::start_with("held-memory", 3, &with("durability = memory"))?;
    held_packet_id_is_not_used_again(cluster, |node| {
        node.kill();
        node.start()
    })
}

#[test]
fn home_that_no_client_asks_for_waits_for_its_node_and_keeps_its_order() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("waits", 3, &NodeOptions::without_copies())?;
    offline_session(&cluster.nodes[2], "s")?;
    publish(&cluster.nodes[0], "s", 0..10)?;
    cluster.nodes[2].kill();
    publish(&cluster.nodes[0], "s", 10..20)?;
    cluster.nodes[2].start()?;
    collect(&cluster.nodes[1], "s", 0..20)
}

// P1: with `cluster.minority = available`, the node keeps accepting messages for the session while it is cut off.
#[test]
fn messages_that_a_partitioned_primary_accepted_reach_the_adopted_session() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let plan = Plan { nodes: 3, remote_nodes: 0, without_copies: true, ..Plan::default() };
    let grid = Grid::start(&plan, dir.path())?;
    let leads = grid.leader().ok_or_else(|| anyhow::anyhow!("no leader"))?;
    let (alone, other) = ((leads + 1) % 3, (leads + 2) % 3);
    {
        let mut node = grid.node(alone);
        node.stop()?;
        node.options.env.push(("SPANMQ_CLUSTER__MINORITY".to_owned(), "available".to_owned()));
        node.start()?;
        node.wait_for_copies()?;
    }
    offline_session(&grid.node(alone), "s")?;
    let mut publisher = Client::simple(grid.mqtt_port(alone), "pub")?;
    let around = |way| matches!(way, Hop::Peer { from, to } if from == alone || to == alone);
    assert_eq!(grid.apply(1, Fault::partition(), around), 4);
    resume(grid.mqtt_port(other), "s")?.disconnect()?;
    for number in 0..4 {
        assert_eq!(publisher.publish("s", &[number], 1 + number % 2)?, 0, "message {number}");
    }
    grid.lift(1);
    until_delivered(&grid.node(alone))?;
    grid.node(alone).wait_for_copies()?;
    read(&mut resume(grid.mqtt_port(other), "s")?, 0..4)
}

// P1, P2, P3: the publisher's node has spooled messages for the primary, which then moves its home.
#[test]
fn messages_spooled_for_an_unreachable_node_follow_its_drained_home_in_order() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let plan = Plan { nodes: 3, remote_nodes: 0, without_copies: true, ..Plan::default() };
    let grid = Grid::start(&plan, dir.path())?;
    let leads = grid.leader().ok_or_else(|| anyhow::anyhow!("no leader"))?;
    let (publishes, owns) = ((leads + 1) % 3, (leads + 2) % 3);
    offline_session(&grid.node(owns), "s")?;
    publish(&grid.node(publishes), "s", 0..5)?;
    let between = |way| matches!(way, Hop::Peer { from, to } if [from, to] == [publishes, owns] || [to, from] == [publishes, owns]);
    assert_eq!(grid.apply(1, Fault::partition(), between), 2);
    publish(&grid.node(publishes), "s", 5..15)?;
    on_node(&grid.node(owns), &["cluster", "drain", "--timeout", "120s"], 0)?;
    publish(&grid.node(publishes), "s", 15..20)?;
    collect(&grid.node(leads), "s", 0..20)
}

fn queues_survive_a_drain_and_its_end(size: usize, config: &str) -> anyhow::Result<()> {
    let cluster = Cluster::start_with("drains", size, &with(config))?;
    let (first, last) = (&cluster.nodes[0], &cluster.nodes[size - 1]);
    offline_session(last, "s")?;
    publish(first, "s", 0..5)?;
    on_node(last, &["cluster", "drain", "--timeout", "120s"], 0)?;
    let has_one_copy =
        |home: &serde_json::Value| home["copies"].as_array().map(Vec::len) == Some(1);
    wait_for_home(first, &last.options.name, |home| is_elsewhere(home) && has_one_copy(home))?;
    publish(first, "s", 5..10)?;
    on_node(last, &["cluster", "drain", "--cancel"], 0)?;
    wait_for_home(first, &last.options.name, |home| {
        home["server"] == home["home"] && has_one_copy(home)
    })?;
    publish(first, "s", 10..15)?;
    collect(first, "s", 0..15)
}

#[test]
fn offline_queues_survive_a_drain_in_a_cluster_of_two() -> anyhow::Result<()> {
    queues_survive_a_drain_and_its_end(2, "")
}

#[test]
fn offline_queues_survive_a_drain_with_durability_memory() -> anyhow::Result<()> {
    queues_survive_a_drain_and_its_end(3, "durability = memory")
}

#[test]
fn survivor_of_two_nodes_keeps_serving_its_persistent_clients() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("pair", 2)?;
    offline_session(&cluster.nodes[0], "s")?;
    let mut client = resume(cluster.nodes[0].mqtt_port(), "s")?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    destroy(&mut cluster.nodes[1])?;
    for number in 0..6 {
        std::thread::sleep(std::time::Duration::from_secs(1));
        assert_eq!(publisher.publish("s", &[number], 1)?, 0);
    }
    read(&mut client, 0..6)
}

#[test]
fn cluster_without_copies_keeps_its_queues_if_its_nodes_restart_in_turn() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("in-turn", 3, &NodeOptions::without_copies())?;
    ["s", "away"].iter().try_for_each(|name| offline_session(&cluster.nodes[0], name))?;
    ["s", "away"].iter().try_for_each(|name| publish(&cluster.nodes[1], name, 0..5))?;
    cluster.nodes[0].stop()?;
    publish(&cluster.nodes[1], "s", 5..10)?;
    cluster.nodes[0].spawn()?;
    for node in &mut cluster.nodes[1..] {
        node.stop()?;
        node.spawn()?;
        eventually(WAIT_TIMEOUT, || node.rest().get("/livez").map(drop))?;
    }
    cluster.nodes.iter_mut().try_for_each(Node::wait_ready)?;
    cluster.wait_for_copies()?;
    collect(&cluster.nodes[2], "away", 0..5)?;
    read(&mut resume(cluster.nodes[2].mqtt_port(), "s")?, 0..10)
}
