//! Two clusters of three nodes, and the links between them.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Context;
use serde_json::json;

use crate::layout::{Layout, NAMES, NODES, NodeIndex, TRUCK_USER};
use crate::node::{Addresses, DemoNode};
use crate::proxies::Proxies;
use crate::rest::Rest;
use crate::wait::Waiter;

/// The topic filters that are forwarded over the link, in both directions.
const TOPICS: [&str; 2] = ["fleet/#", "status/#"];
/// The MQTT user of both links. Each cluster has it from a file.
const LINK_USER: &str = "link";
const USERS_PATH: &str = "/authentication/password_based:built_in_database/users";
/// The access rules of both clusters: the links' user may use `$LINK/#`, and all clients may use all
/// other topics.
const ACL: &str = "\
{allow, {username, \"link\"}, all, [\"$LINK/#\"]}.
{allow, all, all, [\"#\"]}.
";

/// The API path that lists the routes that a us-east node has learnt from eu-west.
fn routes_path() -> String {
    format!("/cluster/links/link/{}/routes", NAMES[1])
}

/// Creates the trucks' user in us-east, from where the link copies it to eu-west.
fn add_truck_user(layout: &Layout, waiter: &Waiter) -> anyhow::Result<()> {
    let rest = Rest::new(layout, NodeIndex { cluster: 0, node: 0 });
    let user = json!({ "user_id": TRUCK_USER, "password": layout.password });
    waiter.retry("the trucks' user could not be created", || {
        // An earlier attempt may have created the user without getting its response.
        let exists = |error| rest.get(&format!("{USERS_PATH}/{TRUCK_USER}")).or(Err(error));
        rest.post(USERS_PATH, &user).or_else(exists).map(drop)
    })
}

/// Waits until the trucks can log in at `cluster`.
pub(crate) fn wait_for_truck_user(
    layout: &Layout,
    cluster: usize,
    waiter: &Waiter,
) -> anyhow::Result<()> {
    let rest = Rest::new(layout, NodeIndex { cluster, node: 0 });
    let what = format!("their login has not reached {}", NAMES[cluster]);
    waiter.until(&what, || Ok(rest.get(&format!("{USERS_PATH}/{TRUCK_USER}")).ok().map(drop)))
}

/// Both clusters; dropping them ends the processes and removes the folder.
pub(crate) struct Clusters {
    nodes: Vec<Vec<DemoNode>>,
    proxies: Proxies,
    password: String,
    waiter: Waiter,
    // The demo's temporary folder. Dropped last, because it contains the nodes' data folders.
    dir: tempfile::TempDir,
}

impl Clusters {
    /// Creates the folder and the configuration files, without starting any node.
    pub(crate) fn new(waiter: Waiter) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("spanmq-demo-").tempdir();
        let dir = dir.context("cannot create a temporary folder")?;
        let password = format!("demo-{:08x}", rand::random::<u32>());
        let folder = dir.path();
        fs::write(folder.join("keys"), format!("demo:{password}\n"))?;
        fs::write(folder.join("acl.conf"), ACL)?;
        fs::write(folder.join("users.csv"), format!("user_id,password\n{LINK_USER},{password}\n"))?;
        // The default password hash is slow by design, and would delay the start.
        let config = format!(
            "authorization {{ sources = [{{type = file, path = \"acl.conf\"}}], no_match = deny }}\n\
             authentication = [{{bootstrap_file = \"users.csv\", password_hash_algorithm.name = sha256}}]\n\
             api_key.bootstrap_file = \"keys\"\n\
             dashboard.default_password = \"{password}\"\n"
        );
        fs::write(folder.join("spanmq.conf"), config)?;
        let cluster = |name| -> Vec<DemoNode> {
            (1..=NODES).map(|n| DemoNode::new(folder, name, n)).collect()
        };
        let nodes = NAMES.into_iter().map(cluster).collect();
        Ok(Self { nodes, proxies: Proxies::new()?, password, waiter, dir })
    }

    /// Starts the first node of each cluster, then all other nodes in parallel.
    pub(crate) fn start(&mut self) -> anyhow::Result<Layout> {
        for cluster in &mut self.nodes {
            cluster[0].spawn()?;
        }
        for cluster in &mut self.nodes {
            let seed = cluster[0].wait_ready(&self.waiter)?.cluster.clone();
            for node in &mut cluster[1..] {
                node.join = Some(seed.clone());
                node.spawn()?;
            }
        }
        for node in self.nodes.iter_mut().flatten() {
            node.wait_ready(&self.waiter)?;
        }
        Ok(self.layout())
    }

    fn layout(&self) -> Layout {
        let port = |cluster: usize, node: usize, of: fn(&Addresses) -> u16| {
            self.nodes[cluster][node].addresses.as_ref().map_or(0, of)
        };
        let ports = |of: fn(&Addresses) -> u16| [0, 1].map(|c| [0, 1, 2].map(|n| port(c, n, of)));
        Layout {
            mqtt: ports(Addresses::mqtt_port),
            api: ports(|a| a.api.port()),
            password: self.password.clone(),
        }
    }

    /// Links the clusters both ways, through proxies that can cut the connections, and creates the
    /// trucks' user meanwhile.
    ///
    /// A cluster refuses a remote's link until it has its own link to that remote, and a refused
    /// link retries only seconds later. The first message needs the routes that eu-west's link
    /// sends, so that link is created once all us-east nodes know the us-east link. The us-east
    /// link is created in a separate thread, so that the eu-west link need not wait for that
    /// request to return.
    pub(crate) fn link(&self, layout: &Layout) -> anyhow::Result<()> {
        std::thread::scope(|scope| {
            let user = scope.spawn(|| add_truck_user(layout, &self.waiter));
            let there = scope.spawn(|| self.half_link(layout, 0));
            for node in 0..NODES {
                let rest = Rest::new(layout, NodeIndex { cluster: 0, node });
                self.waiter.until("the link has not reached all nodes", || {
                    let known = there.is_finished() || rest.get(&routes_path()).is_ok();
                    Ok(known.then_some(()))
                })?;
            }
            self.half_link(layout, 1)?;
            [there, user].into_iter().try_for_each(|thread| {
                thread
                    .join()
                    .map_err(|_| anyhow::anyhow!("a thread of the link's setup panicked"))?
            })
        })
    }

    fn half_link(&self, layout: &Layout, local: usize) -> anyhow::Result<()> {
        let remote = 1 - local;
        let mut servers = Vec::new();
        for port in layout.mqtt[remote] {
            servers.push(format!("127.0.0.1:{}", self.proxies.add_proxy(port)?));
        }
        let body = json!({
            "name": NAMES[remote],
            "server": servers.join(","),
            "clientid": format!("clink-{}-", NAMES[local]),
            "username": LINK_USER,
            "password": layout.password,
            "topics": TOPICS,
            "pool_size": 2,
            "allow_trace": true,
            "inbound": { "clientid_prefix": format!("clink-{}-", NAMES[remote]), "username": LINK_USER },
            "region": { "clients": ["truck-"], "logins_from": NAMES[0] },
        });
        let rest = Rest::new(layout, NodeIndex { cluster: local, node: 0 });
        // Use PUT, because it is idempotent and the request may be retried.
        let (status, answer) = self.waiter.retry("the link could not be created", || {
            let (status, answer) = rest.put("/cluster/links", &body)?;
            // Retry on 408 too: the node stalled between accepting the connection and reading the
            // request.
            anyhow::ensure!(!matches!(status, 408 | 503), "{status} {answer}");
            Ok((status, answer))
        })?;
        anyhow::ensure!(matches!(status, 200 | 201), "the link was refused: {status} {answer}");
        Ok(())
    }

    /// Waits until each us-east node has learnt `count` filters from eu-west. Messages published
    /// before that might not be forwarded.
    pub(crate) fn wait_for_routes(&self, layout: &Layout, count: usize) -> anyhow::Result<()> {
        for node in 0..NODES {
            let rest = Rest::new(layout, NodeIndex { cluster: 0, node });
            self.waiter.retry("the subscriptions have not reached the other cluster", || {
                let learnt = rest.get(&routes_path())?["learnt"].take();
                let filters = learnt.as_array().into_iter().flatten();
                let filters: BTreeSet<_> = filters.map(|route| route["topic"].as_str()).collect();
                anyhow::ensure!(
                    filters.len() >= count,
                    "it has {} of {count} routes",
                    filters.len()
                );
                Ok(())
            })?;
        }
        Ok(())
    }

    pub(crate) fn kill(&mut self, place: NodeIndex) {
        self.nodes[place.cluster][place.node].kill();
    }

    pub(crate) fn restart(&mut self, place: NodeIndex) -> anyhow::Result<()> {
        let node = &mut self.nodes[place.cluster][place.node];
        if !node.is_running() {
            node.spawn()?;
        }
        node.wait_ready(&self.waiter)?;
        Ok(())
    }

    /// The nodes that are not running.
    pub(crate) fn killed(&self) -> Vec<NodeIndex> {
        let all = (0..NAMES.len()).flat_map(|c| (0..NODES).map(move |n| (c, n)));
        let all = all.map(|(cluster, node)| NodeIndex { cluster, node });
        all.filter(|place| !self.nodes[place.cluster][place.node].is_running()).collect()
    }

    pub(crate) fn cut(&self, cut: bool) {
        self.proxies.cut(cut);
    }

    pub(crate) fn thin(&self, is_thin: bool) {
        self.proxies.thin(is_thin);
    }

    /// Stops all nodes and removes the temporary folder.
    ///
    /// # Errors
    /// If the folder cannot be removed.
    pub(crate) fn remove(mut self) -> anyhow::Result<()> {
        self.nodes.clear();
        let path = self.dir.path().to_owned();
        self.dir.close().with_context(|| format!("{} cannot be removed", path.display()))
    }
}
