//! The clusters of a run: real nodes, each socket of theirs through a fault proxy.
//!
//! Per directed pair of nodes one proxy (`--dial-map` by node name), per node one for its MQTT
//! clients, one for REST, and one for the links that lead to it.

mod link;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;

use self::link::Link;
use super::clock;
use super::plan::{Fault as Planned, Plan};
use crate::harness::links::ACL;
use crate::harness::{Fault, FaultProxy, Node, NodeOptions, Rest, free_port, within};

/// How long a cluster may take to stand.
const STAND_LIMIT: Duration = Duration::from_secs(60);
/// Answers of a node that is well come sooner.
const ASK_LIMIT: Duration = Duration::from_millis(1_500);

/// Free ports that a node may find taken before the suite gives up.
const PORTS_TRIED: u32 = 5;

/// Said when a plan plants a bug into a binary without any.
pub const NO_PLANTED_BUGS: &str = "the spanmq binary has no planted bugs; build it with `cargo build -p spanmq --features mutants`";

/// Which bytes a proxy carries; places are indexes into [`Grid::places`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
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
    /// Links into the cluster of this node.
    Link {
        to: usize,
    },
}

struct Proxied {
    way: Way,
    proxy: FaultProxy,
    /// Faults in force, each with the number of its step.
    faults: Mutex<Vec<(usize, Fault)>>,
}

/// One node with its name in the history.
pub struct Place {
    /// `a/n1`.
    pub name: String,
    pub cluster: String,
    /// None for a node of somebody else's cluster.
    ours: Option<Ours>,
}

/// A node that the suite has started.
struct Ours {
    /// REST past the proxies; a node keeps its ports over restarts.
    api: SocketAddr,
    node: Mutex<Node>,
}

/// What the proxies did so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Effect {
    pub connections: u64,
    pub held: u64,
    pub paced: u64,
    pub resets: u64,
    pub bytes: u64,
}

/// All nodes and proxies.
pub struct Grid {
    pub places: Vec<Place>,
    proxies: Vec<Proxied>,
    /// None unless the suite has linked two clusters.
    pub(super) link: Option<Link>,
    /// Name and password of all clients, where the cluster wants them.
    pub login: Option<(String, String)>,
}

impl Grid {
    /// Starts the clusters of a plan in `dir`, linked both ways when there are two.
    ///
    /// # Errors
    /// When a node does not start or join; the error carries its log.
    pub fn start(plan: &Plan, dir: &Path) -> anyhow::Result<Self> {
        let mut names = Vec::new();
        for (cluster, size) in [("a", plan.nodes), ("b", plan.remote_nodes)] {
            names.extend((1..=size).map(|number| (cluster, number)));
        }
        let mut grid = Self { places: Vec::new(), proxies: Vec::new(), link: None, login: None };
        for (index, (cluster, _)) in names.iter().enumerate() {
            let peers = (0..names.len()).filter(|to| *to != index && names[*to].0 == *cluster);
            let ways = peers.map(|to| Way::Peer { from: index, to });
            let own = [Way::Mqtt { to: index }, Way::Rest { to: index }];
            for way in ways.chain(own) {
                let proxy = FaultProxy::unaimed()?;
                grid.proxies.push(Proxied { way, proxy, faults: Mutex::default() });
            }
        }
        for (cluster, number) in names {
            grid.add(plan, dir, cluster, number)?;
            // Said at once when the binary has no `/debug`.
            let state = grid.state(grid.places.len() - 1)?;
            anyhow::ensure!(plan.planted.is_none() || state["mutants"] == true, NO_PLANTED_BUGS);
        }
        grid.stands()?;
        if plan.remote_nodes > 0 {
            grid.link = Some(Link::start(&grid, plan.link)?);
        }
        Ok(grid)
    }

    /// The nodes of clusters that run already, by cluster and address for clients.
    ///
    /// # Errors
    /// When no port is free for a proxy.
    pub fn of_others(nodes: &[(&str, SocketAddr)]) -> anyhow::Result<Self> {
        let mut grid = Self { places: Vec::new(), proxies: Vec::new(), link: None, login: None };
        for (place, (cluster, address)) in nodes.iter().enumerate() {
            let way = Way::Mqtt { to: place };
            let proxy = FaultProxy::start(*address)?;
            grid.proxies.push(Proxied { way, proxy, faults: Mutex::default() });
            let (name, cluster) = (format!("{cluster}/{address}"), (*cluster).to_owned());
            grid.places.push(Place { name, cluster, ours: None });
        }
        Ok(grid)
    }

    fn add(&mut self, plan: &Plan, dir: &Path, cluster: &str, number: usize) -> anyhow::Result<()> {
        let me = self.places.len();
        let dir = dir.join(format!("{cluster}{number}"));
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("acl.conf"), ACL)?;
        std::fs::write(dir.join("dial-map"), self.dial_map(me, me + 1 - number))?;
        let seed = me + 1 - number;
        let mut flags: Vec<String> = [
            "--dev",
            "--snapshot-after",
            "100",
            "--link-actor-ttl-ms",
            "6000",
            "--gc-interval-ms",
            "500",
        ]
        .map(str::to_owned)
        .to_vec();
        flags.extend(["--dial-map".into(), dir.join("dial-map").display().to_string()]);
        if number == 1 {
            flags.push("--init".into());
        } else {
            let seed =
                self.address(Way::Peer { from: me, to: seed }).context("a proxy to the seed")?;
            flags.extend(["--join".into(), seed.to_string()]);
        }
        let config = config(plan, &dir);
        let options = NodeOptions {
            name: format!("n{number}@127.0.0.1"),
            cluster: cluster.to_owned(),
            flags,
            config: Some(config),
            env: environment(plan, &dir, me)?,
            listen_cluster: None,
        };
        let node = self.first_start(me, &dir, &options)?;
        let addresses = node.addresses().clone();
        let mqtt = *addresses.mqtt.get("tcp:default").context("a TCP listener")?;
        for proxied in &self.proxies {
            match proxied.way {
                Way::Mqtt { to } if to == me => proxied.proxy.aim(mqtt),
                Way::Rest { to } if to == me => proxied.proxy.aim(addresses.api),
                _ => {}
            }
        }
        // Large socket buffers would hide a bandwidth limit from the sender.
        let proxy =
            if plan.limits_bandwidth() { FaultProxy::line(mqtt) } else { FaultProxy::start(mqtt) }?;
        self.proxies.push(Proxied { way: Way::Link { to: me }, proxy, faults: Mutex::default() });
        let name = format!("{cluster}/n{number}");
        let ours = Some(Ours { api: addresses.api, node: Mutex::new(node) });
        self.places.push(Place { name, cluster: cluster.to_owned(), ours });
        Ok(())
    }

    /// Somebody may have taken the free port meanwhile; then another one is tried.
    fn first_start(&self, me: usize, dir: &Path, options: &NodeOptions) -> anyhow::Result<Node> {
        let mut tried = 0;
        loop {
            let port = free_port()?;
            // The leader dials a node that joins before that one is ready.
            let to_me = |p: &&Proxied| matches!(p.way, Way::Peer { to, .. } if to == me);
            self.proxies.iter().filter(to_me).for_each(|proxied| proxied.proxy.aim(port));
            let options = NodeOptions { listen_cluster: Some(port), ..options.clone() };
            let mut node = Node::new(dir, options)?;
            node.judge_log();
            if node.start().is_ok() {
                return Ok(node);
            }
            node.kill();
            tried += 1;
            let log = node.log();
            if tried == PORTS_TRIED || !log.contains("Address already in use") {
                let last = log.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no word");
                let (name, path) = (&node.options.name, node.log_path());
                anyhow::bail!("{name} does not start: {last} (its log: {})", path.display());
            }
        }
    }

    /// By name, so that it holds for whatever address a member announces.
    fn dial_map(&self, from: usize, first: usize) -> String {
        let lines = self.proxies.iter().filter_map(|proxied| match proxied.way {
            Way::Peer { from: f, to } if f == from => {
                let number = to + 1 - first;
                Some(format!("n{number}@127.0.0.1 = {}\n", proxied.proxy.address()))
            }
            _ => None,
        });
        lines.collect()
    }

    /// Waits until every cluster has a leader and all of its nodes vote.
    fn stands(&self) -> anyhow::Result<()> {
        within(STAND_LIMIT, || {
            for place in 0..self.places.len() {
                let state = self.state(place)?;
                let wanted = self.in_cluster(&self.places[place].cluster).len();
                let members = state["members"].as_array().map_or(0, Vec::len);
                anyhow::ensure!(members == wanted && !state["leader"].is_null(), "{state}");
                anyhow::ensure!(state["role"] != "learner", "{state}");
                self.node(place).wait_for_copies()?;
            }
            Ok(())
        })
    }

    /// Nodes of a cluster.
    #[must_use]
    pub fn in_cluster(&self, cluster: &str) -> Vec<usize> {
        (0..self.places.len()).filter(|at| self.places[*at].cluster == cluster).collect()
    }

    /// Address by which the way is gone; none when there is no such proxy.
    #[must_use]
    pub fn address(&self, way: Way) -> Option<SocketAddr> {
        self.proxies.iter().find(|p| p.way == way).map(|p| p.proxy.address())
    }

    /// Port for MQTT clients of a node.
    ///
    /// # Panics
    /// For a place that does not exist: a mistake of the suite.
    #[must_use]
    pub fn mqtt_port(&self, to: usize) -> u16 {
        self.address(Way::Mqtt { to }).expect("each place has a proxy for clients").port()
    }

    /// REST as users reach it, through the proxy.
    ///
    /// # Panics
    /// For a place that does not exist: a mistake of the suite.
    #[must_use]
    pub fn rest(&self, to: usize, limit: Duration) -> Rest {
        Node::rest_at(self.address(Way::Rest { to }).expect("each place has one for REST"), limit)
    }

    /// REST past the proxies: what the suite itself wants to know.
    #[must_use]
    pub fn direct(&self, place: usize, limit: Duration) -> Rest {
        Node::rest_at(self.ours(place).api, limit)
    }

    /// The process of a place.
    ///
    /// # Panics
    /// When another thread panicked while it held it.
    pub fn node(&self, place: usize) -> MutexGuard<'_, Node> {
        self.ours(place).node.lock().expect("nobody panics while he holds a node")
    }

    fn ours(&self, place: usize) -> &Ours {
        self.places[place].ours.as_ref().expect("nobody asks for the processes of others")
    }

    /// Raft as the node sees it.
    ///
    /// # Errors
    /// When it does not answer in time, or was built without the feature `testing`.
    pub fn state(&self, place: usize) -> anyhow::Result<Value> {
        self.state_within(place, ASK_LIMIT)
    }

    /// As [`Grid::state`], with a limit.
    ///
    /// # Errors
    /// As [`Grid::state`].
    pub fn state_within(&self, place: usize, limit: Duration) -> anyhow::Result<Value> {
        let answer = self.direct(place, limit).get("/debug/state")?;
        anyhow::ensure!(
            answer.status != 404,
            "the spanmq binary has no /debug; build it with `cargo build -p spanmq --features testing`"
        );
        answer.expect(200)
    }

    /// Who leads cluster `a`, as most of its nodes say.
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

    /// Ports behind which the ways lie that `chosen` picks.
    #[must_use]
    pub fn ports(&self, chosen: impl Fn(Way) -> bool) -> Vec<u16> {
        let chosen = self.proxies.iter().filter(|proxied| chosen(proxied.way));
        chosen.map(|proxied| proxied.proxy.address().port()).collect()
    }

    /// Puts a fault on all ways that `chosen` picks; gives how many.
    pub fn apply(&self, step: usize, fault: Fault, chosen: impl Fn(Way) -> bool) -> usize {
        let mut count = 0;
        for proxied in self.proxies.iter().filter(|p| chosen(p.way)) {
            count += 1;
            proxied.change(|faults| faults.push((step, fault)));
        }
        count
    }

    /// Ends the faults of a step, and no others.
    pub fn lift(&self, step: usize) {
        self.proxies.iter().for_each(|p| p.change(|faults| faults.retain(|(s, _)| *s != step)));
    }

    /// Sum over the ways that `chosen` picks.
    pub fn effect(&self, chosen: impl Fn(Way) -> bool) -> Effect {
        let mut sum = Effect::default();
        for proxied in self.proxies.iter().filter(|p| chosen(p.way)) {
            let effects = &proxied.proxy.effects;
            sum.connections += effects.connections.load(Ordering::Relaxed);
            sum.held += effects.held_pieces.load(Ordering::Relaxed);
            sum.paced += effects.paced_pieces.load(Ordering::Relaxed);
            sum.resets += effects.resets.load(Ordering::Relaxed);
            sum.bytes += effects.bytes.load(Ordering::Relaxed);
        }
        sum
    }

    /// Folder of a node's data.
    #[must_use]
    pub fn data_dir(&self, place: usize) -> PathBuf {
        self.node(place).data_dir()
    }
}

impl Proxied {
    fn change(&self, change: impl FnOnce(&mut Vec<(usize, Fault)>)) {
        let mut faults = self.faults.lock().expect("nobody panics while he changes faults");
        change(&mut faults);
        let merged = faults.iter().fold(Fault::default(), |sum, (_, fault)| merge(sum, *fault));
        self.proxy.set(merged);
    }
}

/// No queue of the load's size is ever full, so nothing may be dropped.
fn config(plan: &Plan, dir: &Path) -> String {
    format!(
        "durability = \"{}\"\nmqtt.max_mqueue_len = {queue}\n\
         limits.session_stored_messages = {queue}\n\
         authorization {{ sources = [{{type = file, path = \"{}\"}}], no_match = deny }}\n",
        plan.durability,
        dir.join("acl.conf").display(),
        queue = plan.queue,
    )
}

/// What the faults of a plan need from the start of a node on.
fn environment(plan: &Plan, dir: &Path, me: usize) -> anyhow::Result<Vec<(String, String)>> {
    let (mut env, mut points) = (Vec::new(), Vec::new());
    if let Some(planted) = &plan.planted
        && planted.on.is_none_or(|on| on == me)
    {
        points.push(format!("{}={}", planted.point, planted.actions));
    }
    if plan.steps.iter().any(|step| step.fault == Planned::PowerLoss) {
        points.push("disk::synced=return".to_owned());
    }
    if !points.is_empty() {
        env.push(("FAILPOINTS".to_owned(), points.join(";")));
    }
    if plan.without_copies {
        env.extend(NodeOptions::without_copies().env);
    }
    if plan.turns_clocks() {
        env.extend(clock::environment(dir)?);
    }
    Ok(env)
}

/// Two faults on one way at a time: what is held by either is held.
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
    fn what_either_of_two_faults_holds_is_held() {
        let slow = Fault { delay: Duration::from_millis(5), slice_bytes: 9, ..Fault::default() };
        let both = merge(slow, Fault { hold_replies: true, slice_bytes: 4, ..Fault::default() });
        assert!(both.hold_replies && !both.hold_requests && !both.reset);
        assert_eq!((both.delay, both.slice_bytes), (Duration::from_millis(5), 4));
        assert_eq!(merge(both, Fault::default()), both);
    }
}
