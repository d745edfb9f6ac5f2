//! The load on each node of a cluster, and how it changes after a join or a death.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::Fleet;
use crate::process::Monitored as _;

/// A cluster is balanced if each node's sessions are within this fraction of the mean.
const BALANCED: f64 = 0.3;
/// No further move is expected once each node's sessions are within this fraction of the mean.
const EVEN: f64 = 0.1;
/// How long an even load must stay unchanged to count as settled.
const EVEN_FOR: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Seconds since an event, or NaN for a state that was not reached.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settling {
    /// Until running nodes served all homes.
    pub(crate) served: f64,
    /// Until the cluster became balanced and stayed so.
    pub(crate) balanced: f64,
    /// Until the last home was moved or copied.
    pub(crate) settled: f64,
}

impl Fleet {
    /// The indexes of the nodes that have not been killed.
    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| !self.nodes[*node].is_killed)
    }

    /// The CPU time of each running node so far, in seconds.
    pub(crate) fn cpu_per_node(&self) -> anyhow::Result<Vec<f64>> {
        self.running().map(|node| Ok(self.nodes[node].process.cpu()?.as_secs_f64())).collect()
    }

    /// The CPU time of each running node since `before`, a result of [`Fleet::cpu_per_node`].
    pub(crate) fn cpu_since(&self, before: &[f64]) -> anyhow::Result<Vec<f64>> {
        Ok(self.cpu_per_node()?.iter().zip(before).map(|(now, before)| now - before).collect())
    }

    /// The number of sessions of each running node.
    pub(crate) fn sessions_per_node(&self) -> anyhow::Result<Vec<f64>> {
        self.running().map(|node| Ok(self.gauge(node, "spanmq_sessions")? as f64)).collect()
    }

    /// The resident memory of each running node, in MB.
    pub(crate) fn memory_per_node(&self) -> anyhow::Result<Vec<f64>> {
        self.running().map(|node| Ok(self.memory_of(node)? as f64 / 1e6)).collect()
    }

    /// The disk space that each running node's data folder uses, in MB.
    pub(crate) fn disk_per_node(&self) -> Vec<f64> {
        let folder = |node: usize| self.dir.path().join(format!("n{}", node + 1));
        self.running().map(|node| disk_bytes(&folder(node)) as f64 / 1e6).collect()
    }

    /// Inserts NaN into the figures of the running nodes for each killed node.
    pub(crate) fn with_gaps(&self, figures: &[f64]) -> Vec<f64> {
        let mut all = vec![f64::NAN; self.nodes.len()];
        self.running().zip(figures).for_each(|(node, figure)| all[node] = *figure);
        all
    }

    /// Waits until the load is even, or has not changed for `quiet`, or until `limit` after `event`.
    pub(crate) fn settle(&self, event: Instant, quiet: Duration, limit: Duration) -> Settling {
        let mut times = Settling { served: f64::NAN, balanced: f64::NAN, settled: f64::NAN };
        let (mut sessions, mut changed) = (Vec::new(), event);
        while event.elapsed() < limit {
            // A node that is too busy to answer counts as a change.
            let (is_served, is_moving) = self.home_states().unwrap_or((false, true));
            let (latest, now) = (self.sessions_per_node().unwrap_or_default(), Instant::now());
            let is_served = is_served && !latest.is_empty();
            if latest != sessions {
                eprintln!("  {:.1} s: sessions {latest:?}", (now - event).as_secs_f64());
            }
            if latest != sessions || is_moving || !is_served {
                (sessions, changed) = (latest, now);
            }
            // `min` ignores NaN, so it keeps the first time at which a state was seen.
            let seconds = (now - event).as_secs_f64();
            if is_served {
                times.served = times.served.min(seconds);
            }
            let is_balanced = is_served && is_within(&sessions, BALANCED);
            times.balanced = if is_balanced { times.balanced.min(seconds) } else { f64::NAN };
            if now - changed >= if is_within(&sessions, EVEN) { EVEN_FOR } else { quiet } {
                break;
            }
            std::thread::sleep(POLL_EVERY);
        }
        if changed.elapsed() >= EVEN_FOR.min(quiet) {
            times.settled = (changed - event).as_secs_f64();
        }
        times
    }

    /// Whether running nodes serve all homes, and whether a home is being moved or copied.
    fn home_states(&self) -> Option<(bool, bool)> {
        let all = self.get("/cluster/homes").ok()?;
        let homes = all["homes"].as_array()?;
        let is_running = |name: &Value| {
            self.running().any(|node| *name == format!("n{}@{}", node + 1, self.host))
        };
        Some((
            homes.iter().all(|home| home["state"] != "unavailable" && is_running(&home["server"])),
            homes.iter().any(|home| home["state"] == "copying" || !home["moving_to"].is_null()),
        ))
    }
}

pub(crate) fn mean(figures: &[f64]) -> f64 {
    figures.iter().sum::<f64>() / figures.len() as f64
}

pub(crate) fn max(figures: &[f64]) -> f64 {
    figures.iter().copied().fold(f64::NAN, f64::max)
}

fn is_within(figures: &[f64], fraction: f64) -> bool {
    let mean = mean(figures);
    figures.iter().all(|figure| (figure - mean).abs() <= mean * fraction)
}

fn disk_bytes(folder: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    };
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(size).sum()
}
