//! A cluster of real nodes in one folder.

use std::time::Duration;

use anyhow::Context;
use tempfile::TempDir;

use super::eventually;
use super::node::{Node, NodeOptions};

/// A cluster of nodes `n1@127.0.0.1`, `n2@127.0.0.1`, …. The first bootstraps it, and the others
/// join.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub name: String,
    // Declared last so that it is dropped last, because it contains the nodes' folders.
    dir: TempDir,
}

impl Drop for Cluster {
    /// If `SPANMQ_KEEP` is set, data and logs are kept for inspection.
    fn drop(&mut self) {
        self.dir.disable_cleanup(std::env::var_os("SPANMQ_KEEP").is_some());
    }
}

impl Cluster {
    /// Waits for a Raft leader and returns its index, as reported by the first running node.
    ///
    /// # Errors
    /// When no leader is elected before the timeout.
    pub fn leader(&self) -> anyhow::Result<usize> {
        eventually(Duration::from_secs(20), || {
            let asked = self.nodes.iter().find(|node| node.pid().is_some());
            let view = asked.context("no node runs")?.rest().get("/cluster")?.expect(200)?;
            let found = self.nodes.iter().position(|node| view["leader"] == *node.options.name);
            found.with_context(|| format!("no leader: {view}"))
        })
    }

    /// Simulates a suspend of the machine on which all nodes run. The leader's clocks advance last,
    /// because the others would take that for a step of its wall clock.
    ///
    /// # Errors
    /// When there is no leader, or a running node does not answer.
    pub fn suspend(&self, seconds: u32) -> anyhow::Result<()> {
        let leader = self.leader()?;
        let followers = (0..self.nodes.len()).filter(|it| *it != leader);
        for node in followers.chain([leader]).map(|it| &self.nodes[it]) {
            if node.pid().is_some() {
                let body = serde_json::json!({ "seconds": seconds });
                node.rest().post("/debug/sleep", &body)?.expect(204)?;
            }
        }
        Ok(())
    }

    /// Starts `size` (at most five) nodes, and waits until all of them are voters and serve
    /// clients.
    ///
    /// # Errors
    /// When a node does not start or join; the error carries its log.
    pub fn start(name: &str, size: usize) -> anyhow::Result<Self> {
        Self::start_with(name, size, &NodeOptions::default())
    }

    /// As [`Cluster::start`], with flags, configuration and environment of `template` for each node.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_with(name: &str, size: usize, template: &NodeOptions) -> anyhow::Result<Self> {
        let mut cluster =
            Self { nodes: Vec::new(), name: name.to_owned(), dir: tempfile::tempdir()? };
        for _ in 0..size {
            cluster.add(template)?;
        }
        let last = cluster.nodes.last().expect("size is at least one").rest();
        eventually(Duration::from_secs(20), || {
            let view = last.get("/cluster")?.expect(200)?;
            let members = view["nodes"].as_array().map_or(0, Vec::len);
            anyhow::ensure!(members == size && view["settled"] == true, "{view}");
            // Wait for full failure tolerance too, because a test may kill a node right away.
            let tolerated = view["failures_tolerated"].as_u64();
            anyhow::ensure!(tolerated == Some((size as u64 - 1) / 2), "{view}");
            Ok(())
        })?;
        cluster.wait_for_copies()?;
        Ok(cluster)
    }

    /// Waits until every running node reports all homes available and their copies in sync.
    ///
    /// # Errors
    /// On timeout.
    pub fn wait_for_copies(&self) -> anyhow::Result<()> {
        self.nodes.iter().filter(|node| node.pid().is_some()).try_for_each(Node::wait_for_copies)
    }

    /// Starts one more node and joins it to the cluster through the first node. It runs with `--dev`,
    /// unless `template` has a `--join-token`.
    ///
    /// # Errors
    /// When the node does not start or join.
    pub fn add(&mut self, template: &NodeOptions) -> anyhow::Result<&mut Node> {
        let number = self.nodes.len() + 1;
        let mut options = template.clone();
        options.name = format!("n{number}@127.0.0.1");
        options.cluster.clone_from(&self.name);
        if !options.flags.iter().any(|flag| flag == "--join-token") {
            options.flags.push("--dev".into());
        }
        match self.nodes.first() {
            None => options.flags.push("--init".into()),
            Some(first) => {
                options.flags.extend(["--join".into(), first.addresses().cluster.to_string()]);
            }
        }
        let mut node = Node::new(&self.dir.path().join(format!("n{number}")), options)?;
        node.start()?;
        self.nodes.push(node);
        Ok(self.nodes.last_mut().expect("just pushed"))
    }
}
