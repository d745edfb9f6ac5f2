//! Clusters of SpanMQ nodes on loopback, and their REST API.

mod devices;
mod load;

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use base64::Engine as _;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cgroup::Cgroups;
use crate::process::{Monitored, Process};
use crate::wan;

pub(crate) use load::{max, mean};

/// Timeout for a node start, a join or a link setup, generous enough for a busy machine.
pub(crate) const SETTLE: Duration = Duration::from_secs(60);
/// The default of `cluster.voters_max`.
const VOTERS_MAX: usize = 5;
const KEY: &str = "bench:bench-secret-on-loopback-only";
/// Only link clients may use `$LINK/#`. All other topics are open to every client.
const ACL: &str = "\
{allow, {clientid, {re, \"^clink-\"}}, all, [\"$LINK/#\"]}.
{allow, all, all, [\"#\"]}.
";
const CONFIG: &str = "\
authorization { sources = [{type = file, path = \"acl.conf\"}], no_match = deny }
api_key.bootstrap_file = \"keys\"
mqtt.max_inflight = 1000
";

#[derive(serde::Deserialize)]
struct Addresses {
    mqtt: std::collections::BTreeMap<String, SocketAddr>,
    api: SocketAddr,
    cluster: String,
}

struct Node {
    process: Process,
    addresses: Addresses,
    is_killed: bool,
}

/// A running cluster. Dropping it kills its processes and removes its folder.
pub(crate) struct Fleet {
    pub(crate) name: &'static str,
    /// The IP address that all nodes listen on.
    host: IpAddr,
    nodes: Vec<Node>,
    dir: TempDir,
    /// Declared after `nodes`, because a cgroup can be removed only when its process has ended.
    cgroups: Option<Cgroups>,
}

impl Fleet {
    /// Starts `size` nodes one after the other, and waits until they are Raft voters.
    pub(crate) fn start(binary: &str, name: &'static str, size: usize) -> anyhow::Result<Self> {
        Self::start_at(binary, name, size, Ipv4Addr::LOCALHOST.into())
    }

    /// [`Fleet::start`] on the given loopback address, which may be at the far end of the emulated
    /// WAN.
    pub(crate) fn start_at(
        binary: &str,
        name: &'static str,
        size: usize,
        host: IpAddr,
    ) -> anyhow::Result<Self> {
        Self::start_with(binary, name, size, host, "")
    }

    /// [`Fleet::start_at`] with more lines of configuration.
    pub(crate) fn start_with(
        binary: &str,
        name: &'static str,
        size: usize,
        host: IpAddr,
        config: &str,
    ) -> anyhow::Result<Self> {
        Self::start_in(binary, name, size, host, config, None)
    }

    /// [`Fleet::start_with`], with each node in one of `cgroups`, also after a restart.
    pub(crate) fn start_in(
        binary: &str,
        name: &'static str,
        size: usize,
        host: IpAddr,
        config: &str,
        cgroups: Option<Cgroups>,
    ) -> anyhow::Result<Self> {
        let (dir, config) = (tempfile::tempdir()?, [CONFIG, config].concat());
        for (file, text) in [("acl.conf", ACL), ("spanmq.conf", &config), ("keys", KEY)] {
            fs::write(dir.path().join(file), text)?;
        }
        let mut fleet = Self { name, host, nodes: Vec::new(), dir, cgroups };
        for number in 1..=size {
            let node = fleet.start_node(binary, number);
            fleet.nodes.push(node.with_context(|| format!("node {number} of {name}"))?);
        }
        fleet.wait_for_voters()?;
        fleet.wait_for_copies()?;
        Ok(fleet)
    }

    /// Waits until every home is fully replicated, and every node serves its first home.
    pub(crate) fn wait_for_copies(&self) -> anyhow::Result<()> {
        eventually(SETTLE, || {
            let all = self.get("/cluster/homes")?;
            let mut homes = all["homes"].as_array().with_context(|| all.to_string())?.iter();
            // Further homes may be on any node.
            let is_first = |home: &Value| home["name"] == home["home"];
            let is_in_place = |home: &Value| !is_first(home) || home["server"] == home["home"];
            anyhow::ensure!(homes.all(|home| home["state"] == "ok" && is_in_place(home)), "{all}");
            Ok(())
        })
    }

    /// Drains a node until its homes have moved away, then ends the drain and waits for its first
    /// home to return.
    pub(crate) fn drain_and_return(&self, node: usize) -> anyhow::Result<()> {
        let path = format!("/nodes/n{}@{}/drain", node + 1, self.host);
        agent()
            .post(self.url(&path))
            .header("authorization", authorization())
            .send_json(json!({}))?;
        eventually(SETTLE, || {
            let state = self.get(&path)?;
            anyhow::ensure!(state["homes"] == 0 && state["leader"] == false, "{state}");
            Ok(())
        })?;
        std::thread::sleep(Duration::from_secs(1));
        agent().delete(self.url(&path)).header("authorization", authorization()).call()?;
        self.wait_for_copies()
    }

    /// Waits until all members are voters, up to `VOTERS_MAX`.
    pub(crate) fn wait_for_voters(&self) -> anyhow::Result<()> {
        let (name, size) = (self.name, self.nodes.len().min(VOTERS_MAX));
        eventually(SETTLE, || {
            let members = self.get("/nodes")?;
            let rows = members.as_array().map_or(&[][..], Vec::as_slice);
            let votes = |row: &&Value| row["role"] == "leader" || row["role"] == "follower";
            let voting = rows.iter().filter(votes).count();
            anyhow::ensure!(voting == size, "{voting} of {size} members of {name} vote");
            Ok(())
        })
    }

    /// Starts one more node, which joins the cluster.
    pub(crate) fn grow(&mut self, binary: &str) -> anyhow::Result<()> {
        let node = self.start_node(binary, self.nodes.len() + 1)?;
        self.nodes.push(node);
        Ok(())
    }

    /// Sends SIGKILL to one node.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].process.kill();
        self.nodes[node].is_killed = true;
    }

    /// Resident memory of one node, in bytes.
    pub(crate) fn memory_of(&self, node: usize) -> anyhow::Result<u64> {
        self.nodes.get(node).context("no such node")?.process.memory()
    }

    /// The largest [`Process::status`] of any node.
    pub(crate) fn largest_status(&self, key: &str) -> anyhow::Result<u64> {
        self.nodes.iter().try_fold(0, |most, node| Ok(node.process.status(key)?.max(most)))
    }

    /// The CPU time of all nodes except `node`, which may be dead.
    pub(crate) fn cpu_without(&self, node: usize) -> anyhow::Result<Duration> {
        let others = self.nodes.iter().enumerate().filter(|(position, _)| *position != node);
        others.map(|(_, node)| node.process.cpu()).sum()
    }

    /// Starts a killed node again, with its data.
    pub(crate) fn restart(&mut self, binary: &str, node: usize) -> anyhow::Result<()> {
        self.nodes[node] = self.start_node(binary, node + 1)?;
        Ok(())
    }

    /// Kills all nodes and restarts them together with their data and ports. Returns the time from
    /// the restart until all of them accept clients.
    pub(crate) fn time_to_ready(&mut self, binary: &str) -> anyhow::Result<Duration> {
        self.nodes.iter_mut().for_each(|node| node.process.kill());
        let start = Instant::now();
        for node in 0..self.nodes.len() {
            let Addresses { api, cluster, .. } = &self.nodes[node].addresses;
            let listen = [self.mqtt()[node].to_string(), api.to_string(), cluster.clone()];
            self.nodes[node].process = self.spawn(binary, node + 1, listen)?;
        }
        for node in &mut self.nodes {
            eventually(SETTLE * 2, || {
                node.process.ensure_running()?;
                ensure_ready(node.addresses.api)
            })?;
        }
        Ok(start.elapsed())
    }

    /// Checks that every node passes `/readyz`.
    pub(crate) fn ensure_ready(&self) -> anyhow::Result<()> {
        self.nodes.iter().try_for_each(|node| ensure_ready(node.addresses.api))
    }

    /// The index of the Raft leader, according to `node`.
    pub(crate) fn leader(&self, node: usize) -> anyhow::Result<usize> {
        leader(self.nodes[node].addresses.api)
    }

    /// Starts a thread that measures how long it takes until `node` reports a leader other than
    /// `old`.
    pub(crate) fn next_leader(
        &self,
        node: usize,
        old: usize,
    ) -> std::thread::JoinHandle<anyhow::Result<Duration>> {
        let (api, start) = (self.nodes[node].addresses.api, Instant::now());
        std::thread::spawn(move || {
            eventually(SETTLE, || {
                anyhow::ensure!(leader(api)? != old, "the old leader is still reported");
                Ok(())
            })?;
            Ok(start.elapsed())
        })
    }

    /// Waits until each node knows `count` routes or more.
    pub(crate) fn wait_for_routes(&self, count: usize, limit: Duration) -> anyhow::Result<()> {
        for node in 0..self.nodes.len() {
            eventually(limit, || {
                let known = self.gauge(node, "spanmq_routes")?;
                anyhow::ensure!(known >= count, "node {node} knows {known} of {count} routes");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The total number of connected clients on all nodes.
    pub(crate) fn connections(&self) -> anyhow::Result<usize> {
        (0..self.nodes.len()).map(|node| self.gauge(node, "spanmq_connections")).sum()
    }

    fn gauge(&self, node: usize, name: &str) -> anyhow::Result<usize> {
        let api = self.nodes[node].addresses.api;
        let request = agent().get(format!("http://{api}/api/v5/prometheus/stats"));
        let mut response = request.header("authorization", authorization()).call()?;
        let text = response.body_mut().read_to_string()?;
        let count = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(count.with_context(|| format!("{name} is missing"))?.trim().parse()?)
    }

    fn spawn(&self, binary: &str, number: usize, listen: [String; 3]) -> anyhow::Result<Process> {
        let [mqtt, api, cluster] = listen;
        let (host, data) = (self.host, self.dir.path().join(format!("n{number}")));
        let join = self.nodes.first().map(|n| format!("--join {}", n.addresses.cluster));
        let command = format!(
            "{binary} start --config {}/spanmq.conf --dev --exit-with-stdin --node-name \
             n{number}@{host} --cluster-name {} --data-dir {} --listen-mqtt {mqtt} \
             --listen-api {api} --listen-cluster {cluster} {}",
            self.dir.path().display(),
            self.name,
            data.display(),
            join.as_deref().unwrap_or("--init"),
        );
        let command = match &self.cgroups {
            Some(cgroups) => cgroups.wrap(number, &command, self.dir.path())?,
            None => command,
        };
        Process::start(&wan::command_at(host, &command), &data.with_extension("log"))
    }

    fn start_node(&self, binary: &str, number: usize) -> anyhow::Result<Node> {
        let file: PathBuf = self.dir.path().join(format!("n{number}/addresses.json"));
        // Remove the address file of an earlier run.
        let _ = fs::remove_file(&file);
        let any_port = std::array::from_fn(|_| format!("{}:0", self.host));
        let mut process = self.spawn(binary, number, any_port)?;
        let start = Instant::now();
        loop {
            let text = fs::read(&file).unwrap_or_default();
            if let Ok(addresses) = serde_json::from_slice(&text) {
                return Ok(Node { process, addresses, is_killed: false });
            }
            process.ensure_running()?;
            anyhow::ensure!(start.elapsed() < SETTLE, "not ready after {SETTLE:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// The MQTT address of each node.
    pub(crate) fn mqtt(&self) -> Vec<SocketAddr> {
        let tcp = |node: &Node| node.addresses.mqtt.get("tcp:default").copied();
        self.nodes.iter().filter_map(tcp).collect()
    }

    /// Adds a link to the cluster `remote`, whose nodes are reached at `servers`.
    pub(crate) fn link(
        &self,
        remote: &str,
        servers: &[SocketAddr],
        topics: &[&str],
    ) -> anyhow::Result<()> {
        self.link_with(remote, servers, json!({ "topics": topics }))
    }

    /// Like [`Fleet::link`], but takes the link's other settings from `body`.
    pub(crate) fn link_with(
        &self,
        remote: &str,
        servers: &[SocketAddr],
        mut body: Value,
    ) -> anyhow::Result<()> {
        let servers: Vec<String> = servers.iter().map(SocketAddr::to_string).collect();
        body["name"] = remote.into();
        if !servers.is_empty() {
            body["server"] = servers.join(",").into();
        }
        body["clientid"] = format!("clink-{}-", self.name).into();
        let url = self.url("/cluster/links");
        let request = agent().post(url).header("authorization", authorization());
        let mut response = wan::in_netns(self.host, || request.send_json(body))??;
        let text = response.body_mut().read_to_string()?;
        anyhow::ensure!(response.status() == 201, "the link to {remote} was refused: {text}");
        Ok(())
    }

    /// Applies `action`, which is `pause` or `resume`, to the link `name`.
    pub(crate) fn act_on_link(&self, name: &str, action: &str) -> anyhow::Result<()> {
        let request = agent().post(self.url(&format!("/cluster/links/link/{name}/{action}")));
        let status =
            request.header("authorization", authorization()).send_json(json!({}))?.status();
        anyhow::ensure!(status == 200, "{action} of link {name}: {status}");
        Ok(())
    }

    /// Adds a link to a closed port, so that it never connects.
    pub(crate) fn dead_link(&self, name: &str) -> anyhow::Result<()> {
        let body = json!({
            "name": name,
            "server": "127.0.0.1:1",
            "clientid": format!("clink-{name}-"),
            "topics": [format!("{name}/#")],
            "pool_size": 1,
            "resource_opts": { "start_timeout": "1ms" },
        });
        let request = agent().post(self.url("/cluster/links"));
        let mut response = request.header("authorization", authorization()).send_json(body)?;
        let text = response.body_mut().read_to_string()?;
        anyhow::ensure!(response.status() == 201, "link {name} was refused: {text}");
        Ok(())
    }

    /// All links with their status, as reported by `node`.
    pub(crate) fn list_links(&self, node: usize) -> anyhow::Result<Value> {
        let api = self.nodes.get(node).context("no such node")?.addresses.api;
        let request = agent().get(format!("http://{api}/api/v5/cluster/links"));
        let mut response = request.header("authorization", authorization()).call()?;
        Ok(response.body_mut().read_json()?)
    }

    /// Waits until the link runs on every node.
    pub(crate) fn runs(&self, remote: &str) -> anyhow::Result<()> {
        eventually(SETTLE, || {
            let link = self.get(&format!("/cluster/links/{remote}"))?;
            anyhow::ensure!(link["status"] == "running", "the link to {remote}: {link}");
            Ok(())
        })
    }

    /// The metrics of the link to `remote`, aggregated over all nodes.
    pub(crate) fn link_metrics(&self, remote: &str) -> anyhow::Result<Value> {
        Ok(self.get(&format!("/cluster/links/{remote}/metrics"))?["metrics"].take())
    }

    /// Bytes in the files of all link buffers.
    pub(crate) fn link_file_bytes(&self) -> u64 {
        let (mut folders, mut bytes) = (vec![self.dir.path().to_owned()], 0);
        while let Some(folder) = folders.pop() {
            let is_of_links = folder.iter().any(|part| part == "links");
            for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(found) if found.is_dir() => folders.push(entry.path()),
                    Ok(found) if is_of_links => bytes += found.len(),
                    _ => {}
                }
            }
        }
        bytes
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/api/v5{path}", self.nodes[0].addresses.api)
    }

    fn get(&self, path: &str) -> anyhow::Result<Value> {
        let request = agent().get(self.url(path)).header("authorization", authorization());
        Ok(wan::in_netns(self.host, || request.call())??.body_mut().read_json()?)
    }
}

impl Monitored for Fleet {
    fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }
}

/// The configuration that keeps homes on their nodes. It is empty for a binary without a balancer,
/// which would reject the key.
pub(crate) fn without_balancing(binary: &str) -> anyhow::Result<&'static str> {
    let schema = std::process::Command::new(binary).args(["config", "schema"]).output()?.stdout;
    let has_key = String::from_utf8_lossy(&schema).contains("\"balance\":");
    Ok(if has_key { "session.balance = false" } else { "" })
}

/// The index of the Raft leader, according to the node whose REST API is at `api`.
fn leader(api: SocketAddr) -> anyhow::Result<usize> {
    let request = agent().get(format!("http://{api}/api/v5/cluster"));
    let cluster: Value =
        request.header("authorization", authorization()).call()?.body_mut().read_json()?;
    let name = cluster["leader"].as_str().context("there is no leader")?;
    let number = name.strip_prefix('n').and_then(|name| name.split('@').next());
    let number: usize = number.context("unexpected node name")?.parse()?;
    number.checked_sub(1).context("numbers start with 1")
}

fn ensure_ready(api: SocketAddr) -> anyhow::Result<()> {
    let mut response = agent().get(format!("http://{api}/api/v5/readyz?verbose")).call()?;
    let checks = response.body_mut().read_to_string()?;
    anyhow::ensure!(response.status() == 200, "not ready: {checks}");
    Ok(())
}

fn agent() -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(15)));
    config.http_status_as_error(false).build().into()
}

fn authorization() -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(KEY))
}

/// Calls `probe` every 20 ms until it succeeds. After `limit`, returns its last error.
pub(crate) fn eventually(
    limit: Duration,
    mut probe: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        match probe() {
            Ok(()) => return Ok(()),
            Err(error) if start.elapsed() > limit => {
                return Err(error.context(format!("timed out after {limit:?}")));
            }
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}
