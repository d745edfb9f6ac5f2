//! The clusters of a run: real nodes whose connections all pass through fault proxies.
//!
//! There is one proxy per directed pair of nodes (`--dial-map` by node name). Each node also has
//! one for its MQTT clients, one for REST, and one for incoming links. A `place` is the index of a
//! node.

mod link;
mod settings;
mod sinks;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use self::link::Link;
pub(super) use self::settings::node_options;
use self::sinks::Sinks;
use super::plan::{Feature, Plan, Room, SMALL_DISK_BYTES};
use super::small_disk::SmallDisk;
use crate::harness::{Fault, FaultProxy, Node, NodeOptions, Rest, free_port, within};

/// Timeout for a cluster to elect a leader and make all its nodes voters.
const FORMATION_LIMIT: Duration = Duration::from_secs(60);
/// Timeout for fetching a node's Raft state. A healthy node responds sooner.
const ASK_LIMIT: Duration = Duration::from_millis(1_500);

/// Maximum number of attempts to start a node whose chosen port turns out to be in use.
const PORTS_TRIED: u32 = 5;

/// The error when a run enables a deliberate bug (a mutant), but the binary was built without the
/// `mutants` feature.
pub const NO_PLANTED_BUGS: &str = "the spanmq binary has no planted bugs; build it with `cargo build -p spanmq --features mutants`";

/// The traffic that a proxy carries. `from` and `to` are indexes into [`Grid::places`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hop {
    Peer {
        from: usize,
        to: usize,
    },
    Mqtt {
        to: usize,
    },
    Rest {
        to: usize,
    },
    /// Incoming link connections from the other cluster to node `to`.
    Link {
        to: usize,
    },
}

struct Proxied {
    hop: Hop,
    proxy: FaultProxy,
    /// The faults that are active on this proxy, each with its step number in the fault schedule.
    faults: Mutex<Vec<(usize, Fault)>>,
}

/// A node of the run.
pub struct GridNode {
    /// The node's name in the history, such as `a/n1`.
    pub name: String,
    pub cluster: String,
    /// The node's process, or `None` for a node of an external cluster.
    managed: Option<ManagedNode>,
}

/// A node that the suite has started.
struct ManagedNode {
    /// The direct REST address, bypassing the proxies. A node keeps its ports across restarts.
    api: SocketAddr,
    dir: PathBuf,
    node: Mutex<Node>,
    /// Set once the node is gone for the rest of the run.
    is_lost: AtomicBool,
    // Declared after `node`, so that the process ends first.
    _disk: Option<SmallDisk>,
}

/// Cumulative proxy counters, which show whether a fault affected any traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Effect {
    pub connections: u64,
    pub held: u64,
    pub paced: u64,
    pub resets: u64,
    pub bytes: u64,
    pub request_bytes: u64,
}

/// All nodes of a chaos run, and the fault proxies through which their connections pass.
#[derive(Default)]
pub struct Grid {
    pub places: Vec<GridNode>,
    proxies: Vec<Proxied>,
    /// The link between the two clusters, if the suite has created one.
    pub(super) link: Option<Link>,
    pub(super) sinks: Sinks,
    /// Whether the nodes lack the `/debug` routes.
    release_build: bool,
    /// The username and password for all clients, if the cluster requires a login.
    pub login: Option<(String, String)>,
}

impl Grid {
    /// Starts the clusters of a plan in `dir`, linked both ways when there are two.
    ///
    /// # Errors
    /// If a node does not start or join. The error refers to its log.
    pub fn start(plan: &Plan, dir: &Path) -> anyhow::Result<Self> {
        let mut names = Vec::new();
        for (cluster, size) in [("a", plan.nodes), ("b", plan.remote_nodes)] {
            names.extend((1..=size).map(|number| (cluster, number)));
        }
        let mut grid = Self { release_build: plan.release_build, ..Self::default() };
        for (index, (cluster, _)) in names.iter().enumerate() {
            let peers = (0..names.len()).filter(|to| *to != index && names[*to].0 == *cluster);
            let hops = peers.map(|to| Hop::Peer { from: index, to });
            let own = [Hop::Mqtt { to: index }, Hop::Rest { to: index }];
            for hop in hops.chain(own) {
                let proxy = FaultProxy::without_target()?;
                grid.proxies.push(Proxied { hop, proxy, faults: Mutex::default() });
            }
        }
        for (cluster, number) in names {
            grid.add(plan, dir, cluster, number)?;
            // Fail early if the binary has no `/debug` endpoints.
            let state = grid.state(grid.places.len() - 1)?;
            anyhow::ensure!(plan.planted.is_none() || state["mutants"] == true, NO_PLANTED_BUGS);
        }
        grid.wait_until_formed()?;
        if plan.remote_nodes > 0 {
            grid.link = Some(Link::start(&grid, plan)?);
        }
        grid.sinks = Sinks::start(plan, &grid.direct(0, FORMATION_LIMIT))?;
        Ok(grid)
    }

    /// Builds a grid of running external nodes, each given by its cluster name and MQTT address.
    ///
    /// # Errors
    /// If no port is free for a proxy.
    pub fn external(nodes: &[(&str, SocketAddr)]) -> anyhow::Result<Self> {
        let mut grid = Self::default();
        for (place, (cluster, address)) in nodes.iter().enumerate() {
            let hop = Hop::Mqtt { to: place };
            let proxy = FaultProxy::start(*address)?;
            grid.proxies.push(Proxied { hop, proxy, faults: Mutex::default() });
            let (name, cluster) = (format!("{cluster}/{address}"), (*cluster).to_owned());
            grid.places.push(GridNode { name, cluster, managed: None });
        }
        Ok(grid)
    }

    fn add(&mut self, plan: &Plan, dir: &Path, cluster: &str, number: usize) -> anyhow::Result<()> {
        let me = self.places.len();
        let dir = dir.join(format!("{cluster}{number}"));
        let mut options = node_options(plan, &dir, me)?;
        std::fs::write(dir.join("dial-map"), self.dial_map(plan, me, me + 1 - number))?;
        let seed = me + 1 - number;
        let flags = &mut options.flags;
        flags.extend(["--dial-map".into(), dir.join("dial-map").display().to_string()]);
        if number == 1 {
            flags.push("--init".into());
        } else {
            let seed =
                self.address(Hop::Peer { from: me, to: seed }).context("a proxy to the seed")?;
            flags.extend(["--join".into(), seed.to_string()]);
        }
        (options.name, options.cluster) = (format!("n{number}@127.0.0.1"), cluster.to_owned());
        let is_small = cluster == "a" && plan.has(Feature::SmallDisk);
        let bytes =
            plan.room.as_ref().map(|_| Room::DISK_BYTES).or(is_small.then_some(SMALL_DISK_BYTES));
        let _disk = bytes.map(|bytes| SmallDisk::mount(&dir.join("data"), bytes)).transpose()?;
        let node = self.first_start(me, &dir, &options)?;
        let addresses = node.addresses().clone();
        let mqtt = *addresses.mqtt.get("tcp:default").context("a TCP listener")?;
        for proxied in &self.proxies {
            match proxied.hop {
                Hop::Mqtt { to } if to == me => proxied.proxy.set_target(mqtt),
                Hop::Rest { to } if to == me => proxied.proxy.set_target(addresses.api),
                _ => {}
            }
        }
        if let Some(devices) = addresses.mqtt.get("tcp:devices") {
            let (hop, proxy) = (Hop::Mqtt { to: me }, FaultProxy::start(*devices)?);
            self.proxies.push(Proxied { hop, proxy, faults: Mutex::default() });
        }
        // If the run limits bandwidth, use a link proxy with small socket buffers, because large
        // buffers would hide the limit from the sender.
        let proxy =
            if plan.limits_bandwidth() { FaultProxy::line(mqtt) } else { FaultProxy::start(mqtt) }?;
        self.proxies.push(Proxied { hop: Hop::Link { to: me }, proxy, faults: Mutex::default() });
        let name = format!("{cluster}/n{number}");
        let (node, is_lost) = (Mutex::new(node), AtomicBool::new(false));
        let managed = Some(ManagedNode { api: addresses.api, dir, node, is_lost, _disk });
        self.places.push(GridNode { name, cluster: cluster.to_owned(), managed });
        Ok(())
    }

    /// Starts a new node. Retries with another port if another process takes the chosen one first.
    fn first_start(&self, me: usize, dir: &Path, options: &NodeOptions) -> anyhow::Result<Node> {
        let mut tried = 0;
        loop {
            let port = free_port()?;
            // Point the proxies at the new port before starting the node, because the leader
            // connects to a joining node before that node reports ready.
            let to_me = |p: &&Proxied| matches!(p.hop, Hop::Peer { to, .. } if to == me);
            self.proxies.iter().filter(to_me).for_each(|proxied| proxied.proxy.set_target(port));
            let options = NodeOptions { listen_cluster: Some(port), ..options.clone() };
            let mut node = Node::new(dir, options)?;
            node.disable_log_check();
            if node.start().is_ok() {
                return Ok(node);
            }
            node.kill();
            tried += 1;
            let log = node.log();
            if tried == PORTS_TRIED || !log.contains("Address already in use") {
                let last = log.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("empty log");
                let (name, path) = (&node.options.name, node.log_path());
                anyhow::bail!("{name} does not start: {last} (its log: {})", path.display());
            }
        }
    }

    /// Builds the `--dial-map` of node `from`. It is keyed by name, so it applies whichever address
    /// a member announces.
    fn dial_map(&self, plan: &Plan, from: usize, first: usize) -> String {
        let needs_names = plan.faults().any(|it| matches!(it, super::plan::Fault::Dns { .. }));
        let host = if needs_names { "localhost" } else { "127.0.0.1" };
        let lines = self.proxies.iter().filter_map(|proxied| match proxied.hop {
            Hop::Peer { from: f, to } if f == from => {
                let number = to + 1 - first;
                Some(format!("n{number}@127.0.0.1 = {host}:{}\n", proxied.proxy.address().port()))
            }
            _ => None,
        });
        lines.collect()
    }

    /// Waits until every cluster has a leader and all of its nodes are voters.
    fn wait_until_formed(&self) -> anyhow::Result<()> {
        within(FORMATION_LIMIT, || {
            for place in 0..self.places.len() {
                let state = self.state(place)?;
                let wanted = self.in_cluster(&self.places[place].cluster).len();
                let members = state["members"].as_array().map_or(0, Vec::len);
                anyhow::ensure!(members == wanted && !state["leader"].is_null(), "{state}");
                anyhow::ensure!(state["role"] != "learner" && state["changing"] != true, "{state}");
                self.node(place).wait_for_copies()?;
            }
            Ok(())
        })
    }

    /// The indexes of the nodes in `cluster` that are not lost.
    #[must_use]
    pub fn in_cluster(&self, cluster: &str) -> Vec<usize> {
        self.remaining().filter(|at| self.places[*at].cluster == cluster).collect()
    }

    /// The indexes of all nodes that are not lost.
    pub(super) fn remaining(&self) -> impl Iterator<Item = usize> {
        (0..self.places.len()).filter(|at| !self.is_lost(*at))
    }

    pub(super) fn is_lost(&self, place: usize) -> bool {
        self.places[place].managed.as_ref().is_some_and(|it| it.is_lost.load(Ordering::Relaxed))
    }

    /// Takes a node that was killed out of the rest of the run.
    pub(super) fn lose(&self, place: usize) {
        self.managed(place).is_lost.store(true, Ordering::Relaxed);
    }

    /// The proxy port of the devices' listener at node `to`, which is its second MQTT proxy.
    pub(super) fn device_port(&self, to: usize) -> u16 {
        self.ports(|hop| hop == Hop::Mqtt { to })[1]
    }

    /// The listen address of the proxy for `hop`, or `None` if there is no such proxy.
    #[must_use]
    pub fn address(&self, hop: Hop) -> Option<SocketAddr> {
        self.proxies.iter().find(|p| p.hop == hop).map(|p| p.proxy.address())
    }

    /// The proxy port through which MQTT clients reach node `to`.
    ///
    /// # Panics
    /// If there is no node `to`, which is a bug in the suite.
    #[must_use]
    pub fn mqtt_port(&self, to: usize) -> u16 {
        self.address(Hop::Mqtt { to }).expect("each node has an MQTT proxy").port()
    }

    /// A REST client that goes through the node's fault proxy, as workloads do.
    ///
    /// # Panics
    /// If there is no node `to`, which is a bug in the suite.
    #[must_use]
    pub fn rest(&self, to: usize, limit: Duration) -> Rest {
        Node::rest_at(self.address(Hop::Rest { to }).expect("each node has a REST proxy"), limit)
    }

    /// A REST client that bypasses the fault proxies, for the suite's own requests.
    #[must_use]
    pub fn direct(&self, place: usize, limit: Duration) -> Rest {
        Node::rest_at(self.managed(place).api, limit)
    }

    /// Locks and returns the process handle of the node with index `place`.
    ///
    /// # Panics
    /// If the node is external, or another thread panicked while holding the lock.
    pub fn node(&self, place: usize) -> MutexGuard<'_, Node> {
        self.managed(place).node.lock().expect("the node lock is not poisoned")
    }

    fn managed(&self, place: usize) -> &ManagedNode {
        self.places[place].managed.as_ref().expect("the node is not external")
    }

    /// Fetches the node's view of the Raft state.
    ///
    /// # Errors
    /// If the node does not respond in time, or was built without the feature `testing`.
    pub fn state(&self, place: usize) -> anyhow::Result<Value> {
        self.state_within(place, ASK_LIMIT)
    }

    /// Like [`Grid::state`], with `limit` as the timeout.
    ///
    /// # Errors
    /// See [`Grid::state`].
    pub fn state_within(&self, place: usize, limit: Duration) -> anyhow::Result<Value> {
        if self.release_build {
            let view = self.direct(place, limit).get("/cluster")?.expect(200)?;
            let role = if view["leader"] == view["self"] { "leader" } else { "follower" };
            return Ok(json!({
                "leader": view["leader"], "term": view["term"], "role": role,
                "members": view["nodes"], "changing": view["settled"] == false,
            }));
        }
        let answer = self.direct(place, limit).get("/debug/state")?;
        anyhow::ensure!(
            answer.status != 404,
            "the spanmq binary has no /debug; build it with `cargo build -p spanmq --features testing`"
        );
        answer.expect(200)
    }

    /// The leader of cluster `a`: of the nodes that claim to lead, the one with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let places = self.in_cluster("a");
        let leads = |place: &usize| {
            self.state_within(*place, Duration::from_millis(400))
                .ok()
                .filter(|state| state["role"] == "leader")
                .map(|state| (state["term"].as_u64().unwrap_or(0), *place))
        };
        places.iter().filter_map(leads).max().map(|(_, place)| place)
    }

    /// The listen ports of the proxies that `chosen` selects.
    #[must_use]
    pub fn ports(&self, chosen: impl Fn(Hop) -> bool) -> Vec<u16> {
        let chosen = self.proxies.iter().filter(|proxied| chosen(proxied.hop));
        chosen.map(|proxied| proxied.proxy.address().port()).collect()
    }

    /// Applies `fault` to all proxies that `chosen` selects, and returns how many proxies that is.
    pub fn apply(&self, step: usize, fault: Fault, chosen: impl Fn(Hop) -> bool) -> usize {
        let mut count = 0;
        for proxied in self.proxies.iter().filter(|p| chosen(p.hop)) {
            count += 1;
            proxied.change(|faults| faults.push((step, fault)));
        }
        count
    }

    /// Removes the faults that step number `step` of the fault schedule applied, and leaves the
    /// others active.
    pub fn lift(&self, step: usize) {
        self.proxies.iter().for_each(|p| p.change(|faults| faults.retain(|(s, _)| *s != step)));
    }

    /// Sums the counters of the proxies that `chosen` selects.
    pub fn effect(&self, chosen: impl Fn(Hop) -> bool) -> Effect {
        let mut sum = Effect::default();
        for proxied in self.proxies.iter().filter(|p| chosen(p.hop)) {
            let effects = &proxied.proxy.effects;
            sum.connections += effects.connections.load(Ordering::Relaxed);
            sum.held += effects.held_pieces.load(Ordering::Relaxed);
            sum.paced += effects.paced_pieces.load(Ordering::Relaxed);
            sum.resets += effects.resets.load(Ordering::Relaxed);
            sum.request_bytes += effects.request_bytes.load(Ordering::Relaxed);
            sum.bytes += effects.bytes.load(Ordering::Relaxed);
        }
        sum
    }

    /// The node's data folder.
    #[must_use]
    pub fn data_dir(&self, place: usize) -> PathBuf {
        self.node(place).data_dir()
    }

    /// The folder with the node's configuration, logs and data folder.
    pub(super) fn dir(&self, place: usize) -> &Path {
        &self.managed(place).dir
    }
}

impl Proxied {
    fn change(&self, change: impl FnOnce(&mut Vec<(usize, Fault)>)) {
        let mut faults = self.faults.lock().expect("the fault lock is not poisoned");
        change(&mut faults);
        let merged = faults.iter().fold(Fault::default(), |sum, (_, fault)| merge(sum, *fault));
        self.proxy.set(merged);
    }
}

/// Combines two simultaneous faults on one proxy, taking the more severe value of each setting.
fn merge(a: Fault, b: Fault) -> Fault {
    Fault {
        hold_requests: a.hold_requests || b.hold_requests,
        hold_replies: a.hold_replies || b.hold_replies,
        reset: a.reset || b.reset,
        delay: a.delay.max(b.delay),
        slice_bytes: match (a.slice_bytes, b.slice_bytes) {
            (0, n) | (n, 0) => n,
            (n, m) => n.min(m),
        },
        bytes_per_s: match (a.bytes_per_s, b.bytes_per_s) {
            (0, n) | (n, 0) => n,
            (n, m) => n.min(m),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_simultaneous_faults_on_one_proxy_both_take_effect() {
        let slow = Fault { delay: Duration::from_millis(5), slice_bytes: 9, ..Fault::default() };
        let both = merge(slow, Fault { hold_replies: true, slice_bytes: 4, ..Fault::default() });
        assert!(both.hold_replies && !both.hold_requests && !both.reset);
        assert_eq!((both.delay, both.slice_bytes), (Duration::from_millis(5), 4));
        assert_eq!(merge(both, Fault::default()), both);
    }
}
