//! A temporary member of cluster `a`, which joins during a run and is removed again (N14).

use std::time::Duration;

use anyhow::Context as _;

use super::grid::{Grid, node_options};
use super::plan::{Departure, Plan};
use crate::harness::{Node, NodeOptions, RestResponse, on_node, within};

const LIMIT: Duration = Duration::from_secs(30);
const REST_LIMIT: Duration = Duration::from_secs(10);

/// A temporary cluster member, which is not behind fault proxies. Dropping it stops its process.
pub(super) struct Guest {
    name: String,
    // Declared before `_dir`, so that the process stops before its folder is deleted.
    node: Node,
    _dir: Option<tempfile::TempDir>,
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
        Ok(Self { name, node, _dir: Some(dir) })
    }

    /// Like [`Guest::join`], for a node that may serve the workloads' sessions. It has the settings
    /// of the other nodes, and its folder is kept beside theirs. The caller checks its log.
    pub(super) fn join_run(grid: &Grid, plan: &Plan, number: usize) -> anyhow::Result<Self> {
        let leader = within(LIMIT, || grid.leader().context("no leader"))?;
        let seed = grid.node(leader).addresses().cluster.to_string();
        let dir = grid.dir(leader).with_file_name(format!("guest{number}"));
        let mut options = node_options(plan, &dir, grid.places.len())?;
        let name = format!("guest{number}@127.0.0.1");
        (options.name, options.cluster) = (name.clone(), "a".into());
        options.flags.extend(["--join".into(), seed]);
        let mut node = Node::new(&dir, options)?;
        node.disable_log_check();
        node.start()?;
        Ok(Self { name, node, _dir: None })
    }

    /// Waits until this node serves persistent sessions in homes that other nodes have opened, and
    /// returns the names of those homes. First homes do not count, because only a failover moves
    /// them.
    pub(super) fn wait_for_homes(&self) -> anyhow::Result<Vec<String>> {
        within(LIMIT, || {
            let all = self.node.rest().get("/cluster/homes")?.expect(200)?;
            let served = all["homes"].as_array().into_iter().flatten().filter(|it| {
                it["server"] == *self.name
                    && it["home"] != *self.name
                    && it["state"] != "unavailable"
                    && it["sessions"].as_u64() > Some(0)
            });
            let names = served.filter_map(|it| it["name"].as_str());
            let moved: Vec<_> = names.filter(|it| it.contains('/')).map(str::to_owned).collect();
            anyhow::ensure!(!moved.is_empty(), "the load is {}", all["nodes"]);
            Ok(moved)
        })
    }

    /// The first line of this node's log that reports a panic or a broken invariant.
    pub(super) fn fatal_line(&self) -> Option<String> {
        self.node.fatal_line().map(|line| format!("{} {line}", self.name))
    }

    /// Asks the leader to remove this node from the cluster.
    pub(super) fn ask_to_remove(&self, grid: &Grid) -> anyhow::Result<RestResponse> {
        // Any member forwards the request if this node is the leader itself.
        let asked = grid.leader().unwrap_or(0);
        grid.direct(asked, REST_LIMIT).delete(&format!("/cluster/{}/force_leave", self.name))
    }

    /// Removes this node from the cluster, then kills its process.
    pub(super) fn leave(mut self, grid: &Grid) -> anyhow::Result<()> {
        self.depart(grid, Departure::Removed)
    }

    /// Drains this node and lets it remove itself. Retries, because another fault may interfere.
    fn drain_and_leave(&self, grid: &Grid) -> anyhow::Result<()> {
        within(2 * LIMIT, || {
            let state = grid.state(grid.leader().unwrap_or(0))?;
            if state["members"].as_array().is_some_and(|all| all.iter().any(|it| *it == *self.name))
            {
                on_node(&self.node, &["cluster", "leave", "--yes", "--timeout", "30s"], 0)?;
            }
            Ok(())
        })
    }

    /// Takes this node out of the cluster, and ends its process.
    pub(super) fn depart(&mut self, grid: &Grid, how: Departure) -> anyhow::Result<()> {
        match how {
            Departure::Leaves => self.drain_and_leave(grid)?,
            Departure::Killed => self.node.kill(),
            Departure::Removed => {}
        }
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
