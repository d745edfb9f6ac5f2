//! A temporary member of cluster `a`, which joins during a run and is removed again (N14).

use std::time::Duration;

use anyhow::Context as _;

use super::grid::Grid;
use crate::harness::{Node, NodeOptions, RestResponse, within};

const LIMIT: Duration = Duration::from_secs(30);
const REST_LIMIT: Duration = Duration::from_secs(10);

/// A temporary cluster member. Dropping it stops its process.
pub(super) struct Guest {
    name: String,
    // Declared before `_dir`, so that the process stops before its folder is deleted.
    node: Node,
    _dir: tempfile::TempDir,
}

impl Guest {
    /// Starts a node and waits until it is a member.
    pub(super) fn join(grid: &Grid, number: usize) -> anyhow::Result<Self> {
        let leader = within(LIMIT, || grid.leader().context("no leader"))?;
        Self::join_through(grid, leader, number)
    }

    /// Starts a node that joins through the node `seed`, and waits until it is a member.
    pub(super) fn join_through(grid: &Grid, seed: usize, number: usize) -> anyhow::Result<Self> {
        let seed = grid.node(seed).addresses().cluster.to_string();
        let name = format!("guest{number}@127.0.0.1");
        let options = NodeOptions {
            name: name.clone(),
            cluster: "a".into(),
            flags: ["--dev", "--join", &seed].map(str::to_owned).to_vec(),
            ..NodeOptions::default()
        };
        let dir = tempfile::tempdir()?;
        let mut node = Node::new(dir.path(), options)?;
        node.start()?;
        Ok(Self { name, node, _dir: dir })
    }

    /// Asks the leader to remove this node from the cluster.
    pub(super) fn ask_to_remove(&self, grid: &Grid) -> anyhow::Result<RestResponse> {
        let leader = grid.leader().context("no leader")?;
        grid.direct(leader, REST_LIMIT).delete(&format!("/cluster/{}/force_leave", self.name))
    }

    /// Removes this node from the cluster, then kills its process.
    pub(super) fn leave(mut self, grid: &Grid) -> anyhow::Result<()> {
        within(LIMIT, || {
            let answer = self.ask_to_remove(grid)?;
            let leader = grid.leader().context("no leader")?;
            anyhow::ensure!([204, 404].contains(&answer.status), "{}", answer.text);
            let state = grid.state(leader)?;
            let members = state["members"].as_array().map_or(0, Vec::len);
            // Wait until the voter change completes, because killing the node earlier would leave
            // the cluster a voter short.
            anyhow::ensure!(state["changing"] == false, "the voters are still changing");
            anyhow::ensure!(
                members == grid.in_cluster("a").len(),
                "the members are {}",
                state["members"]
            );
            Ok(())
        })?;
        self.node.kill();
        Ok(())
    }
}
