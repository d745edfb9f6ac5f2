//! The recovery procedures of docs/operations.md, step by step, on clusters that use TLS between
//! their members. docs/dev/guarantee-tests.md lists the tests of the other procedures.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{Setup, linked, routes_learnt, running};
use cluster_tests::harness::{Node, NodeOptions, command, eventually, free_port, on_node};
use serde_json::Value;
use tempfile::TempDir;

use crate::{SETTLE, agree, healthy, members, name, node, refused, wipe, write};

/// Creates a node that allows anonymous clients on all topics, without starting it.
fn member(dir: &Path, number: usize, flags: &[&str]) -> Result<Node> {
    let mut node = node(dir, number, "recovery", &[flags, &["--allow-anonymous"]].concat())?;
    node.options.env.push(("SPANMQ_AUTHORIZATION__NO_MATCH".into(), "allow".into()));
    Ok(node)
}

/// Starts a node with an empty data folder, and joins it with a new token from `seed`.
fn join(dir: &Path, number: usize, seed: &Node) -> Result<Node> {
    let (token, _) = on_node(seed, &["cluster", "token", "--valid-for", "1h"], 0)?;
    let address = seed.addresses().cluster.to_string();
    let mut node = member(dir, number, &["--join", &address, "--join-token", &token])?;
    node.start()?;
    Ok(node)
}

/// Starts a cluster in which each node has an offline session with one queued message.
fn cluster_with_sessions(size: usize) -> Result<(TempDir, Vec<Node>)> {
    let dir = tempfile::tempdir()?;
    let mut nodes = vec![member(dir.path(), 1, &["--init"])?];
    nodes[0].start()?;
    for number in 2..=size {
        nodes.push(join(dir.path(), number, &nodes[0])?);
    }
    wait_for_all_members(&nodes)?;
    for (index, node) in nodes.iter().enumerate() {
        let (mut client, _) = Client::connect(node.mqtt_port(), &session(index))?;
        client.subscribe("queued", 1)?;
        client.disconnect()?;
    }
    publish(&nodes[0], b"before")?;
    Ok((dir, nodes))
}

fn session(index: usize) -> Connect {
    Connect::new(&format!("session-{index}")).persistent()
}

fn publish(node: &Node, payload: &[u8]) -> Result<()> {
    let mut publisher = eventually(SETTLE, || Client::simple(node.mqtt_port(), "publisher"))?;
    ensure!(publisher.publish("queued", payload, 1)? == 0, "the message was refused");
    Ok(())
}

/// Checks that each of the first `count` sessions still has its queued message and a working
/// subscription.
fn sessions_are_kept(node: &Node, count: usize) -> Result<()> {
    publish(node, b"after")?;
    for index in 0..count {
        let (mut client, present) =
            eventually(SETTLE, || Client::connect(node.mqtt_port(), &session(index)))?;
        ensure!(present, "session {index} is gone");
        assert_eq!([client.payload()?, client.payload()?], [&b"before"[..], b"after"]);
    }
    Ok(())
}

/// Waits until `nodes` are exactly the members, all are voters, and their recorded addresses are
/// current.
fn wait_for_all_members(nodes: &[Node]) -> Result<()> {
    for node in nodes {
        eventually(SETTLE, || {
            let row = nodes[0].rest().get(&format!("/nodes/{}", node.options.name))?.expect(200)?;
            ensure!(row["cluster_addr"] == node.addresses().cluster.to_string(), "{row}");
            let status = node.rest().get("/status")?.expect(200)?;
            ensure!(status["failures_tolerated"] == (nodes.len() - 1) / 2, "{status}");
            Ok(())
        })?;
        node.wait_for_copies()?;
    }
    assert_eq!(members(&nodes[0])?.len(), nodes.len());
    healthy(&nodes[0])
}

fn start_together(nodes: &mut [Node]) -> Result<()> {
    nodes.iter_mut().try_for_each(Node::spawn)?;
    nodes.iter_mut().try_for_each(Node::wait_ready)
}

/// Returns a node with the same name and data folder that listens on `to`, without starting it.
fn moved(node: &Node, to: SocketAddr, dial_map: &str) -> Result<Node> {
    let dir = node.data_dir().parent().context("the node's folder")?.to_owned();
    std::fs::write(dir.join("dial-map"), dial_map)?;
    let mut options = NodeOptions { listen_cluster: Some(to), ..node.options.clone() };
    options.flags.extend(["--dial-map", "dial-map"].map(str::to_owned));
    Node::new(&dir, options)
}

/// Kills all nodes and assigns them `addresses`. Gives them a `--dial-map` file that maps
/// `key(node)`, the node's name or old address, to its new address.
fn readdress(
    nodes: &mut [Node],
    addresses: [SocketAddr; 3],
    key: fn(&Node) -> String,
) -> Result<Vec<Node>> {
    nodes.iter_mut().for_each(Node::kill);
    let pairs = || nodes.iter().zip(addresses);
    let map: String = pairs().map(|(node, to)| format!("{} = {to}\n", key(node))).collect();
    pairs().map(|(node, to)| moved(node, to, &map)).collect()
}

fn by_address(node: &Node) -> String {
    node.addresses().cluster.to_string()
}

fn by_name(node: &Node) -> String {
    node.options.name.clone()
}

fn new_addresses() -> Result<[SocketAddr; 3]> {
    Ok([free_port()?, free_port()?, free_port()?])
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(copied.success(), "{} was not copied", from.display());
    Ok(())
}

#[test]
fn dial_map_flag_is_needed_only_for_the_first_start_after_all_addresses_change() -> Result<()> {
    let (_dir, mut old) = cluster_with_sessions(3)?;
    let mut nodes = readdress(&mut old, new_addresses()?, by_address)?;
    start_together(&mut nodes)?;
    wait_for_all_members(&nodes)?;
    agree(&nodes.iter().collect::<Vec<_>>())?;

    for node in &mut nodes {
        node.kill();
        node.options.flags.retain(|flag| !flag.contains("dial-map"));
    }
    start_together(&mut nodes)?;
    sessions_are_kept(&nodes[1], 3)
}

#[test]
fn majority_at_new_addresses_works_before_the_last_member_starts() -> Result<()> {
    let (_dir, mut old) = cluster_with_sessions(3)?;
    let mut nodes = readdress(&mut old, new_addresses()?, by_name)?;
    start_together(&mut nodes[1..])?;
    write(&nodes[1], 1)?;
    nodes[0].start()?;
    wait_for_all_members(&nodes)?;
    sessions_are_kept(&nodes[0], 3)
}

#[test]
fn members_with_swapped_addresses_reconnect_given_a_map_from_names_to_addresses() -> Result<()> {
    let (_dir, mut old) = cluster_with_sessions(3)?;
    let swapped = [1, 2, 0].map(|index| old[index].addresses().cluster);
    let mut nodes = readdress(&mut old, swapped, by_name)?;
    start_together(&mut nodes)?;
    wait_for_all_members(&nodes)?;
    sessions_are_kept(&nodes[2], 3)
}

#[test]
fn copy_of_a_data_folder_cannot_replace_a_running_member_even_with_dial_map_flag() -> Result<()> {
    let (dir, mut old) = cluster_with_sessions(3)?;
    let mut nodes = readdress(&mut old, new_addresses()?, by_address)?;
    copy(&dir.path().join("n3"), &dir.path().join("clone"))?;
    start_together(&mut nodes)?;
    wait_for_all_members(&nodes)?;

    let options = NodeOptions { listen_cluster: None, ..nodes[2].options.clone() };
    let mut clone = Node::new(&dir.path().join("clone"), options)?;
    clone.spawn()?;
    refused(&mut clone, "has a copy of its data directory")?;
    wait_for_all_members(&nodes)
}

#[test]
fn recovering_the_most_up_to_date_survivor_rebuilds_the_cluster() -> Result<()> {
    let (dir, mut nodes) = cluster_with_sessions(3)?;
    // Make `nodes[1]` miss the last write, and then destroy `nodes[0]` permanently.
    nodes[1].stop()?;
    write(&nodes[2], 1)?;
    nodes[0].kill();
    wipe(&nodes[0])?;
    nodes[2].stop()?;

    let recover = |node: &Node, more: &[&str]| {
        let folder = node.data_dir().display().to_string();
        let words = [&["cluster", "recover", "--data-dir", &folder, "-o", "json"], more].concat();
        let shown: Value = serde_json::from_str(&command(&words, &[], b"", 0)?.0)?;
        shown["term"].as_u64().zip(shown["entry"].as_u64()).context("a term and an entry")
    };
    assert!(recover(&nodes[1], &[])? < recover(&nodes[2], &[])?);
    recover(&nodes[2], &["--yes"])?;
    wipe(&nodes[1])?;
    let mut nodes = nodes.split_off(2);
    nodes[0].start()?;
    for number in [1, 2] {
        nodes.push(join(dir.path(), number, &nodes[0])?);
    }
    wait_for_all_members(&nodes)?;
    let cluster = nodes[1].rest().get("/cluster")?.expect(200)?;
    assert_eq!(cluster["description"], format!("0 of {}", name(3)));
    sessions_are_kept(&nodes[1], 3)
}

#[test]
fn a_member_that_lost_its_disk_is_replaced_and_its_sessions_continue() -> Result<()> {
    let (dir, mut nodes) = cluster_with_sessions(3)?;
    let mut lost = nodes.remove(0);
    lost.kill();
    wipe(&lost)?;
    eventually(SETTLE, || on_node(&nodes[0], &["cluster", "remove", &name(1), "--yes"], 0))?;
    nodes.push(join(dir.path(), 4, &nodes[0])?);
    wait_for_all_members(&nodes)?;
    sessions_are_kept(&nodes[2], 3)
}

#[test]
fn copies_of_all_data_folders_restore_the_earlier_cluster_state() -> Result<()> {
    let (_dir, mut nodes) = cluster_with_sessions(3)?;
    nodes.iter_mut().try_for_each(Node::stop)?;
    let backup = tempfile::tempdir()?;
    let mut restored = Vec::new();
    for node in &nodes {
        let listen_cluster = Some(node.addresses().cluster);
        let options = NodeOptions { listen_cluster, ..node.options.clone() };
        let twin = Node::new(&backup.path().join(&options.name), options)?;
        copy(&node.data_dir(), &twin.data_dir())?;
        restored.push(twin);
    }
    start_together(&mut nodes)?;
    wait_for_all_members(&nodes)?;
    publish(&nodes[0], b"after the backup")?;
    nodes.iter_mut().for_each(Node::kill);

    start_together(&mut restored)?;
    wait_for_all_members(&restored)?;
    sessions_are_kept(&restored[0], 3)
}

#[test]
fn link_works_after_restoring_a_backup_into_a_new_cluster() -> Result<()> {
    let setup = Setup::default().config("dashboard.default_password = \"of the admin\"");
    let (mut lost, remote) = linked(&setup, 1, 1, &["t/#"])?;
    let as_admin = |node: &Node, words: &[&str]| {
        let api = format!("http://{}", node.addresses().api);
        let env =
            [("SPANMQ_API", &*api), ("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", "of the admin")];
        command(words, &env, b"", 0)
    };
    let mut publisher = Client::simple(lost.nodes[0].mqtt_port(), "publisher")?;
    ensure!(publisher.publish_retained("r", b"retained", 1)? < 0x80);
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("cluster.backup").display().to_string();
    as_admin(&lost.nodes[0], &["backup", &file])?;
    // Restart twice, so that the remote knows a higher link incarnation than the backup contains.
    for _ in 0..2 {
        lost.nodes[0].kill();
        lost.nodes[0].start()?;
        running(&lost, "b")?;
    }

    lost.nodes[0].kill();
    wipe(&lost.nodes[0])?;
    lost.nodes[0].start()?;
    let (new, remote) = (&lost.nodes[0], &remote.nodes[0]);
    as_admin(new, &["restore", &file, "--yes"])?;
    let mut reader = Client::simple(new.mqtt_port(), "reader")?;
    reader.subscribe("r", 1)?;
    assert_eq!(reader.payload()?, b"retained");
    for (from, to, link) in [(remote, new, "a"), (new, remote, "b")] {
        let topic = format!("t/{link}");
        let mut subscriber = Client::simple(to.mqtt_port(), "subscriber")?;
        subscriber.subscribe(&topic, 1)?;
        routes_learnt(from, link, 1)?;
        assert_eq!(Client::simple(from.mqtt_port(), "")?.publish(&topic, b"across", 1)?, 0);
        assert_eq!(subscriber.payload()?, b"across");
    }
    Ok(())
}
