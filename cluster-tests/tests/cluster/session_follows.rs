//! A session moves to another node while a third node still holds acknowledged messages for the old
//! one. Those messages must reach the session on its new node.

use std::time::Duration;

use cluster_tests::chaos::grid::{Grid, Hop};
use cluster_tests::chaos::plan::Plan;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Fault, NodeOptions, eventually};

const SETTLE: Duration = Duration::from_secs(20);

/// Drains a node, because a session only moves off a live node that is draining.
fn drain(grid: &Grid, index: usize) -> anyhow::Result<()> {
    let drain = format!("/nodes/{}/drain", grid.node(index).options.name);
    grid.direct(index, SETTLE).post(&drain, &serde_json::json!({}))?.expect(200)?;
    Ok(())
}

/// Reads messages until each payload number below `count` has arrived. Allows QoS 1 duplicates, and
/// any order, because order is not guaranteed for messages that are forwarded after a session has
/// moved.
fn read_all(client: &mut Client, count: u8) -> anyhow::Result<()> {
    let mut got = Vec::new();
    while got.len() < usize::from(count) {
        let payload = client.payload()?;
        if !got.contains(&payload) {
            got.push(payload);
        }
    }
    got.sort_unstable();
    assert_eq!(got, (0..count).map(|number| vec![number]).collect::<Vec<_>>());
    Ok(())
}

// P1: no acknowledged message is lost.
#[test]
fn messages_spooled_for_a_dead_node_follow_the_moved_session() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("trio", 3, &NodeOptions::without_copies())?;
    let publishes = cluster.leader()?;
    let (dies, third) = ((publishes + 1) % 3, (publishes + 2) % 3);
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(cluster.nodes[dies].mqtt_port(), &connect)?;
    keeper.subscribe("q", 1)?;
    drop(keeper);
    let mut publisher = Client::simple(cluster.nodes[publishes].mqtt_port(), "pub")?;
    for number in 0..10u8 {
        assert_eq!(publisher.publish("q", &[number], 1)?, 0);
    }
    cluster.nodes[dies].kill();
    for number in 10..30u8 {
        assert_eq!(publisher.publish("q", &[number], 1)?, 0, "message {number}");
    }
    let (mut keeper, present) = Client::connect(cluster.nodes[third].mqtt_port(), &connect)?;
    assert!(present);
    cluster.nodes[dies].start()?;
    read_all(&mut keeper, 30)
}

// P1, P2: acknowledged messages are spooled for a node that the publisher's node cannot reach, and
// the session leaves that node through a normal drain.
#[test]
fn messages_spooled_for_an_unreachable_node_follow_the_moved_session() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let plan = Plan { nodes: 3, remote_nodes: 0, without_copies: true, ..Plan::default() };
    let grid = Grid::start(&plan, dir.path())?;
    let leads = grid.leader().ok_or_else(|| anyhow::anyhow!("no leader"))?;
    let (publishes, owns) = ((leads + 1) % 3, (leads + 2) % 3);
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(grid.mqtt_port(owns), &connect)?;
    keeper.subscribe("q/+", 2)?;
    let mut publisher = Client::simple(grid.mqtt_port(publishes), "pub")?;
    assert_eq!(publisher.publish("q/1", &[0], 2)?, 0);
    assert_eq!(keeper.payload()?, [0]);

    let between = |way| match way {
        Hop::Peer { from, to } => {
            (from, to) == (publishes, owns) || (from, to) == (owns, publishes)
        }
        _ => false,
    };
    assert_eq!(grid.apply(1, Fault::partition(), between), 2);
    for number in 1..20u8 {
        let qos = if number % 2 == 0 { 1 } else { 2 };
        assert_eq!(publisher.publish("q/1", &[number], qos)?, 0, "message {number}");
    }
    drain(&grid, owns)?;
    let (mut keeper, present) = Client::connect(grid.mqtt_port(leads), &connect)?;
    assert!(present);
    assert_eq!(publisher.publish("q/2", &[20], 2)?, 0);
    assert_eq!(keeper.payload()?, [20], "the session's new node is reachable");
    grid.lift(1);
    let mut got = vec![vec![0], vec![20]];
    while got.len() < 21 {
        got.push(keeper.payload()?);
    }
    keeper.expect_silence()?;
    got.sort_unstable();
    assert_eq!(got, (0..21u8).map(|number| vec![number]).collect::<Vec<_>>());

    let metrics = grid.direct(owns, SETTLE).get("/prometheus/stats")?.text;
    let line = metrics.lines().find(|line| line.starts_with("spanmq_messages_followed"));
    let followed = line.and_then(|line| line.rsplit(' ').next()?.parse::<u32>().ok());
    anyhow::ensure!(followed.is_some_and(|count| count >= 19), "{line:?}");
    Ok(())
}

// P1: the session's old node, which must forward the messages, crashes before it receives them.
#[test]
fn spooled_messages_follow_the_session_although_its_old_node_crashes() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let plan = Plan { nodes: 3, remote_nodes: 0, without_copies: true, ..Plan::default() };
    let grid = Grid::start(&plan, dir.path())?;
    let leads = grid.leader().ok_or_else(|| anyhow::anyhow!("no leader"))?;
    let (publishes, owns) = ((leads + 1) % 3, (leads + 2) % 3);
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(grid.mqtt_port(owns), &connect)?;
    keeper.subscribe("q", 1)?;
    let between = |way| match way {
        Hop::Peer { from, to } => {
            (from, to) == (publishes, owns) || (from, to) == (owns, publishes)
        }
        _ => false,
    };
    assert_eq!(grid.apply(1, Fault::partition(), between), 2);
    let mut publisher = Client::simple(grid.mqtt_port(publishes), "pub")?;
    for number in 0..10u8 {
        assert_eq!(publisher.publish("q", &[number], 1)?, 0, "message {number}");
    }
    drain(&grid, owns)?;
    let (mut keeper, present) = Client::connect(grid.mqtt_port(leads), &connect)?;
    assert!(present);
    eventually(SETTLE, || {
        anyhow::ensure!(grid.node(owns).log().contains("a session left"), "not moved yet");
        Ok(())
    })?;
    grid.node(owns).kill();
    grid.node(owns).start()?;
    grid.lift(1);
    read_all(&mut keeper, 10)
}

// P1: the session's node accepts messages while it is partitioned. Another node takes the session,
// which moves back as soon as the partition heals. The messages that stayed on the first node must
// then be delivered.
#[test]
fn session_that_moves_back_gets_messages_its_partitioned_node_accepted() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let plan = Plan { nodes: 3, remote_nodes: 0, without_copies: true, ..Plan::default() };
    let grid = Grid::start(&plan, dir.path())?;
    let leads = grid.leader().ok_or_else(|| anyhow::anyhow!("no leader"))?;
    let (alone, other) = ((leads + 1) % 3, (leads + 2) % 3);
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(grid.mqtt_port(alone), &connect)?;
    keeper.subscribe("q", 2)?;
    drop(keeper);
    let mut publisher = Client::simple(grid.mqtt_port(alone), "pub")?;
    assert_eq!(publisher.publish("q", &[0], 1)?, 0);

    let around = |way| matches!(way, Hop::Peer { from, to } if from == alone || to == alone);
    assert_eq!(grid.apply(1, Fault::partition(), around), 4);
    for number in 1..10u8 {
        let qos = if number % 2 == 0 { 1 } else { 2 };
        assert_eq!(publisher.publish("q", &[number], qos)?, 0, "message {number}");
    }
    // Retry, because the other nodes first wait for the session's unreachable node to respond.
    eventually(SETTLE, || {
        let (_, present) = Client::connect(grid.mqtt_port(other), &connect)?;
        anyhow::ensure!(present);
        Ok(())
    })?;
    grid.lift(1);
    let mut keeper = eventually(SETTLE, || {
        let (keeper, present) = Client::connect(grid.mqtt_port(alone), &connect)?;
        anyhow::ensure!(present);
        Ok(keeper)
    })?;
    read_all(&mut keeper, 10)
}

// P5: a node keeps a moved session's routes until it reports that it has forwarded all of the
// session's messages. Here it crashes before that report, and must still drop the routes.
#[test]
fn node_keeps_no_routes_of_a_session_that_left_returned_and_left_again() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("trio", 3, &NodeOptions::without_copies())?;
    let leads = cluster.leader()?;
    let (dies, other) = ((leads + 1) % 3, (leads + 2) % 3);
    let connect = Connect::new("keeper").persistent();
    let move_to = |cluster: &Cluster, index: usize| {
        eventually(SETTLE, || {
            let (_, present) = Client::connect(cluster.nodes[index].mqtt_port(), &connect)?;
            anyhow::ensure!(present, "the session is gone");
            Ok(())
        })
    };
    let (mut keeper, _) = Client::connect(cluster.nodes[dies].mqtt_port(), &connect)?;
    keeper.subscribe("q/+", 1)?;
    drop(keeper);
    cluster.nodes[dies].kill();
    move_to(&cluster, other)?;
    let stuck = ("FAILPOINTS".to_owned(), "sessions::drained=return".to_owned());
    cluster.nodes[dies].options.env.push(stuck);
    cluster.nodes[dies].start()?;
    // After this log line, the node has handed over its copy of the session and deleted it.
    eventually(SETTLE, || {
        anyhow::ensure!(cluster.nodes[dies].log().contains("a session left"), "not moved yet");
        Ok(())
    })?;
    cluster.nodes[dies].kill();
    cluster.nodes[dies].start()?;
    move_to(&cluster, dies)?;
    move_to(&cluster, other)?;
    let wanted = serde_json::json!([cluster.nodes[other].options.name]);
    eventually(SETTLE, || {
        let routes = cluster.nodes[leads].rest().get("/routes?topic=q/%2B")?.expect(200)?;
        anyhow::ensure!(routes["data"][0]["nodes"] == wanted, "{routes}");
        Ok(())
    })
}
