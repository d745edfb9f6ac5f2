//! When a data folder is copied, only one of the two copies may act as the node.

use std::path::Path;
use std::process::Command;

use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually};
use serde_json::json;

use crate::{SETTLE, agree, healthy, leader_and_others, members, name, refused, write};

/// Creates a node with the same identity from a copy of `node`'s data folder, at different
/// addresses.
fn copy(node: &Node, dir: &Path) -> anyhow::Result<Node> {
    let options = NodeOptions { listen_cluster: None, ..node.options.clone() };
    let copy = Node::new(dir, options)?;
    let copied = Command::new("cp").arg("-r").arg(node.data_dir()).arg(copy.data_dir()).status()?;
    anyhow::ensure!(copied.success(), "the folder was not copied");
    Ok(copy)
}

/// The cluster address of the third member, as recorded on `node`.
fn address(node: &Node) -> anyhow::Result<String> {
    let third = node.rest().get("/nodes/n3@127.0.0.1")?.expect(200)?;
    Ok(third["cluster_addr"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn copied_data_folder_cannot_replace_a_running_node() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("copied", 3)?;
    let dir = tempfile::tempdir()?;
    cluster.nodes[2].stop()?;
    let mut copy = copy(&cluster.nodes[2], dir.path())?;
    cluster.nodes[2].start()?;
    healthy(&cluster.nodes[2])?;
    // Test the hard case: the original node is the leader that handles its copy's request.
    eventually(SETTLE, || {
        if leader_and_others(&cluster)?.0 == 2 {
            return Ok(());
        }
        let third = json!({ "node": name(3) });
        cluster.nodes[0].rest().post("/cluster/transfer_leader", &third)?.expect(204)?;
        anyhow::bail!("n3 is not the leader yet")
    })?;
    copy.spawn()?;
    refused(&mut copy, "has a copy of its data directory")?;
    healthy(&cluster.nodes[0])?;
    assert_eq!(address(&cluster.nodes[0])?, cluster.nodes[2].addresses().cluster.to_string());
    write(&cluster.nodes[2], 1)?;
    agree(&cluster.nodes.iter().collect::<Vec<_>>())
}

#[test]
fn original_data_folder_rejoins_after_its_copy_has_run() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("copied", 3)?;
    let dir = tempfile::tempdir()?;
    cluster.nodes[2].stop()?;
    let mut copy = copy(&cluster.nodes[2], dir.path())?;
    // Run the copy twice while the original is stopped, as if the folder had been moved.
    for _ in 0..2 {
        copy.start()?;
        healthy(&cluster.nodes[0])?;
        write(&copy, 3)?;
        copy.stop()?;
    }
    cluster.nodes[2].start()?;
    healthy(&cluster.nodes[2])?;
    assert_eq!(members(&cluster.nodes[2])?, [name(1), name(2), name(3)]);
    write(&cluster.nodes[2], 3)?;
    agree(&cluster.nodes.iter().collect::<Vec<_>>())?;
    // Wait until all three members are voters again, so that the cluster tolerates one failure.
    eventually(SETTLE, || {
        let status = cluster.nodes[0].rest().get("/status")?.expect(200)?;
        anyhow::ensure!(status["failures_tolerated"] == 1, "{status}");
        Ok(())
    })
}
