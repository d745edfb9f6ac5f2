//! Nodes that run, but cannot reach some or all of the others.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::chaos::grid::{Grid, Hop};
use cluster_tests::chaos::plan::Plan;
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Fault, eventually};

const SETTLE: Duration = Duration::from_secs(60);

/// Starts three nodes. Returns them with the places of the leader and the two followers.
fn start(dir: &std::path::Path) -> Result<(Grid, [usize; 3])> {
    let grid = Grid::start(&Plan { nodes: 3, remote_nodes: 0, ..Plan::default() }, dir)?;
    let leader = grid.leader().context("no leader")?;
    grid.node(leader).wait_for_copies()?;
    Ok((grid, [0, 1, 2].map(|step| (leader + step) % 3)))
}

/// Restarts a node with a setting of the section `cluster`.
fn restart_with(grid: &Grid, place: usize, key: &str, value: &str) -> Result<()> {
    let mut node = grid.node(place);
    node.stop()?;
    node.options.env.push((format!("SPANMQ_CLUSTER__{key}"), value.to_owned()));
    node.start()?;
    node.wait_for_copies()
}

/// Waits until the cluster reports `count` broken paths, and returns the texts of their alarms.
fn broken_paths(grid: &Grid, asked: usize, count: usize) -> Result<String> {
    eventually(SETTLE, || {
        let alarms = grid.node(asked).rest().get("/alarms")?.expect(200)?;
        let all = alarms["data"].as_array().or(alarms.as_array()).into_iter().flatten();
        let broken = all.filter(|it| it["name"] == "member_path_broken");
        let texts: Vec<_> = broken.filter_map(|it| it["message"].as_str()).collect();
        ensure!(texts.len() == count, "{alarms}");
        Ok(texts.concat())
    })
}

#[test]
fn followers_that_are_cut_apart_use_the_leader_until_the_path_heals() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (grid, [leader, one, other]) = start(dir.path())?;
    let connect = Connect::new("reader").persistent();
    let (mut reader, _) = Client::connect(grid.mqtt_port(other), &connect)?;
    reader.subscribe("t", 2)?;
    let mut source = Client::simple(grid.mqtt_port(one), "source")?;
    let between = |hop| matches!(hop, Hop::Peer { from, to } if from != leader && to != leader);
    assert_eq!(grid.apply(1, Fault::reset(), between), 2);
    assert_eq!(source.publish("t", b"cut", 2)?, 0);
    assert_eq!(reader.payload()?, b"cut");
    let [from, to, via] = [one, other, leader].map(|it| grid.node(it).options.name.clone());
    let texts = broken_paths(&grid, leader, 2)?;
    assert!(texts.contains(&format!("from {from} to {to}, now through {via}")), "{texts}");

    // This connection is relayed through the tunnel, and must outlast the detour.
    let (mut reader, is_present) = Client::connect(grid.mqtt_port(one), &connect)?;
    assert!(is_present);
    grid.lift(1);
    broken_paths(&grid, leader, 0)?;
    let before = grid.effect(between).request_bytes;
    assert_eq!(source.publish("t", &vec![7; 500_000], 2)?, 0);
    assert_eq!(reader.payload()?.len(), 500_000);
    assert!(grid.effect(between).request_bytes > before + 500_000, "the direct path is unused");
    reader.expect_silence()
}

#[test]
fn relayed_client_gets_one_answer_for_a_ping_while_its_session_is_cut_off() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (grid, [_, near, far]) = start(dir.path())?;
    let connect = Connect::new("device").persistent();
    Client::connect(grid.mqtt_port(far), &connect)?.0.disconnect()?;
    let (mut device, _) = Client::connect(grid.mqtt_port(near), &connect)?;
    let shown = grid.node(near).rest().get("/clients/device")?.expect(200)?;
    assert!(shown["via"].is_string(), "{shown}");
    let around = |hop| matches!(hop, Hop::Peer { from, to } if from == far || to == far);
    assert_eq!(grid.apply(1, Fault::partition(), around), 4);
    device.expect_idle()?;
    grid.lift(1);
    // The cut may have moved the home, which closes the connection.
    device.send_publish("t", b"", 1, false, &[])?;
    assert_ne!(device.read().ok(), Some(Packet::PingResp));
    Ok(())
}

/// Waits until a node reports that it is cut off.
fn until_cut_off(grid: &Grid, place: usize) -> Result<()> {
    eventually(SETTLE, || {
        let status = grid.node(place).rest().get("/status")?.expect(200)?;
        ensure!(status["isolation"] == "node_cut_off", "{status}");
        Ok(())
    })
}

#[test]
fn node_that_is_cut_off_acknowledges_nothing_and_keeps_its_clients_for_now() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (grid, [leader, alone, _]) = start(dir.path())?;
    restart_with(&grid, alone, "LOST_AFTER", "1h")?;
    let mut source = Client::simple(grid.mqtt_port(alone), "source")?;
    let around = |hop| matches!(hop, Hop::Peer { from, to } if from == alone || to == alone);
    assert_eq!(grid.apply(1, Fault::partition(), around), 4);
    until_cut_off(&grid, alone)?;
    let mut reader = eventually(SETTLE, || Client::simple(grid.mqtt_port(leader), "reader"))?;
    eventually(SETTLE, || reader.subscribe("t", 1))?;
    assert_eq!(source.publish("t", b"refused", 1)?, 0x83);
    source.expect_idle()?;
    grid.lift(1);
    let code = eventually(SETTLE, || {
        let code = source.publish("t", b"healed", 1)?;
        ensure!(code != 0x83);
        Ok(code)
    })?;
    assert_eq!(code, 0);
    assert_eq!(reader.payload()?, b"healed");
    Ok(())
}

// The proxies accept each connection before they reset it, so nothing shows that the others are down.
#[test]
fn node_that_is_cut_off_disconnects_all_clients_after_lost_after() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (grid, [leader, alone, _]) = start(dir.path())?;
    restart_with(&grid, alone, "LOST_AFTER", "2s")?;
    // A clean client makes sure that the node has a home of its own again.
    let mut clean = Client::simple(grid.mqtt_port(alone), "clean")?;
    let connect = Connect::new("device").persistent().will("gone", b"x", 1, false);
    let (mut device, _) = Client::connect(grid.mqtt_port(alone), &connect)?;
    device.subscribe("command", 1)?;
    let mut source = Client::simple(grid.mqtt_port(leader), "source")?;
    source.subscribe("gone", 1)?;
    grid.node(alone).wait_for_copies()?;
    let around = |hop| matches!(hop, Hop::Peer { from, to } if from == alone || to == alone);
    assert_eq!(grid.apply(1, Fault::reset(), around), 4);
    assert_eq!(source.publish("command", b"stop", 1)?, 0);

    assert_eq!(device.expect_close(SETTLE)?, []);
    assert_eq!(clean.expect_close(SETTLE)?, []);
    until_cut_off(&grid, alone)?;
    let (mut device, is_present) =
        eventually(SETTLE, || Client::connect(grid.mqtt_port(leader), &connect))?;
    assert!(is_present);
    assert_eq!(device.payload()?, b"stop");
    assert_eq!(source.payload()?, b"x");
    // A will from the isolated node would arrive after the partition, when it is no longer true.
    assert_eq!(grid.node(alone).metric("spanmq_wills_published_total")?, 0.0);
    let closed = r#"spanmq_connections_closed_total{reason="isolated"}"#;
    assert_eq!(grid.node(alone).metric(closed)?, 2.0);
    Ok(())
}
