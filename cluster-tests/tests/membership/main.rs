//! Forming, changing and recovering a cluster of real nodes: the membership scenarios (J and R) of
//! docs/dev/chaos.md. J6 is in `cluster/basics.rs`.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually, on_node};
use serde_json::{Value, json};

mod catching_up;
mod cloned_folder;
mod forming;
mod growing;
mod joining;
mod names;
mod recovery;
mod restored_folder;
mod retained_on_disk;
mod revoking;
mod shrinking;
mod upgrade;

/// Timeout for any condition that these tests wait for.
const SETTLE: Duration = Duration::from_secs(30);

fn name(number: usize) -> String {
    format!("n{number}@127.0.0.1")
}

/// Creates a node with its own folder below `dir`, without starting it.
fn node(dir: &Path, number: usize, cluster: &str, flags: &[&str]) -> anyhow::Result<Node> {
    let options = NodeOptions {
        name: name(number),
        cluster: cluster.to_owned(),
        flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        ..NodeOptions::default()
    };
    Node::new(&dir.join(format!("n{number}")), options)
}

/// Names of the members, as this node sees them.
fn members(node: &Node) -> anyhow::Result<Vec<String>> {
    let rows = node.rest().get("/nodes")?.expect(200)?;
    let names = rows.as_array().context("rows")?.iter().map(|row| row["node"].as_str());
    names.map(|name| name.map(str::to_owned).context("a name")).collect()
}

fn healthy(node: &Node) -> anyhow::Result<()> {
    let words = ["cluster", "status", "--wait", "healthy", "--timeout", "30s"];
    on_node(node, &words, 0).map(drop)
}

fn debug_state(node: &Node) -> anyhow::Result<Value> {
    node.rest().get("/debug/state")?.expect(200)
}

/// Appends `count` entries to the Raft log by changing the cluster's description.
fn write(node: &Node, count: usize) -> anyhow::Result<()> {
    for number in 0..count {
        let text = format!("{number} of {}", node.options.name);
        eventually(SETTLE, || {
            node.rest().put("/cluster", &json!({ "description": text }))?.expect(200).map(drop)
        })?;
    }
    Ok(())
}

/// Waits until all nodes have the same applied index and state digest (P9).
fn agree(nodes: &[&Node]) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let states = nodes.iter().map(|node| debug_state(node)).collect::<Result<Vec<_>, _>>()?;
        let of = |state: &Value| (state["applied"].clone(), state["digest"].clone());
        anyhow::ensure!(states.iter().all(|state| of(state) == of(&states[0])), "{states:?}");
        Ok(())
    })
}

/// Waits until the node exits with a failure, and checks that its log contains `says`.
fn refused(node: &mut Node, says: &str) -> anyhow::Result<()> {
    let (code, log) = node.wait_exit(SETTLE)?;
    anyhow::ensure!(code != Some(0) && log.contains(says), "{code:?}, not {says:?}:\n{log}");
    Ok(())
}

fn wipe(node: &Node) -> anyhow::Result<()> {
    Ok(std::fs::remove_dir_all(node.data_dir())?)
}

fn leader_and_others(cluster: &Cluster) -> anyhow::Result<(usize, [usize; 2])> {
    let leader = cluster.leader()?;
    Ok((leader, [(leader + 1) % 3, (leader + 2) % 3]))
}
