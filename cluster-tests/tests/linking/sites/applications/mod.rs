//! Real applications at a site, with the invitations of docs/device-state.md. The tests check the
//! device state on both sides after a link outage and after a node is killed.

mod node_red;
mod sparkplug;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::links::{SETTLE, link_becomes, running};
use cluster_tests::harness::tools::{LIMIT, Running, missing, program};
use cluster_tests::harness::{
    Cluster, Fault, FaultProxy, Node, NodeOptions, WAIT_TIMEOUT, eventually,
};
use cluster_tests::sites::Hub;

const PAGE: &str = include_str!("../../../../../docs/device-state.md");
/// How long an observer waits for a further message before it looks at those that it has.
const QUIET: Duration = Duration::from_millis(200);

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("applications")
}

fn is_installed() -> bool {
    let is_installed = program("node").is_some() && folder().join("node_modules").is_dir();
    if !is_installed {
        let remedy = "install Node.js and run npm ci in cluster-tests/applications";
        missing("Node-RED or sparkplug-client", remedy);
    }
    is_installed
}

fn script(name: &str) -> Command {
    let mut command = Command::new("node");
    command.arg(folder().join(name));
    command
}

/// An application's process, which is killed when this is dropped.
struct Application {
    _process: Running,
    _output: Receiver<(usize, String)>,
}

impl Application {
    /// Waits until the script prints `started`. It may not be connected yet.
    fn start(command: &mut Command) -> Result<Self> {
        let (mut process, (lines, output)) = (Running::start(command)?, mpsc::channel());
        process.stream_lines(0, lines)?;
        while let Ok((_, line)) = output.recv_timeout(LIMIT) {
            if line == "started" {
                return Ok(Self { _process: process, _output: output });
            }
        }
        anyhow::bail!("{command:?} did not start: {:?}", process.finish())
    }
}

/// The arguments of the page's `spanmq link invite SITE`, with another address for the hub.
fn invitation(site: &str, server: SocketAddr) -> Result<String> {
    let (_, rest) = PAGE.split_once(&format!("link invite {site} ")).context("not on the page")?;
    let (flags, _) = rest.split_once("```").context("the block does not end")?;
    let flags = flags.replace(['\\', '\''], "").replace("hub.example:8883", &server.to_string());
    Ok(Vec::from_iter([site].into_iter().chain(flags.split_whitespace())).join(" "))
}

fn address(node: &Node) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, node.mqtt_port()).into()
}

/// A subscriber with a persistent session that records all messages of one side.
struct Observer {
    port: u16,
    client: Client,
    heard: Vec<(String, Vec<u8>)>,
}

impl Observer {
    fn start(node: &Node) -> Result<Self> {
        let port = node.mqtt_port();
        let mut client = Self::connect(port)?;
        client.subscribe("#", 1)?;
        Ok(Self { port, client, heard: Vec::new() })
    }

    fn connect(port: u16) -> Result<Client> {
        let connect = Connect { keep_alive_s: 0, ..Connect::new("observer").persistent() };
        eventually(WAIT_TIMEOUT, || Ok(Client::connect(port, &connect)?.0))
    }

    /// Resumes the session without subscribing again, so that no retained value hides a lost message.
    fn resume(&mut self) -> Result<()> {
        self.client = Self::connect(self.port)?;
        Ok(())
    }

    fn listen(&mut self) -> Result<()> {
        while let Ok(Some(Packet::Publish { qos, id, topic, payload, .. })) =
            self.client.receive(QUIET)
        {
            self.heard.push((topic, payload));
            if qos == 1 {
                self.client.ack(4, id)?;
            }
        }
        Ok(())
    }

    /// The payloads that have arrived on `topic`, oldest first.
    fn payloads(&mut self, topic: &str) -> Result<Vec<String>> {
        self.listen()?;
        let on_topic = self.heard.iter().filter(|(name, _)| name == topic);
        Ok(on_topic.map(|(_, payload)| String::from_utf8_lossy(payload).into_owned()).collect())
    }

    /// The retained value that a new subscriber gets.
    fn retained(&self, topic: &str) -> Result<String> {
        let mut client = Client::simple(self.port, "")?;
        client.subscribe(topic, 0)?;
        match client.receive(5 * QUIET).with_context(|| format!("{topic} is not retained"))? {
            Some(Packet::Publish { retain: true, payload, .. }) => Ok(String::from_utf8(payload)?),
            other => anyhow::bail!("{topic}: {other:?}"),
        }
    }

    /// Checks that `value` is both the retained value and this subscriber's last message.
    fn check(&mut self, topic: &str, value: &str) -> Result<()> {
        let (heard, retained) = (self.payloads(topic)?, self.retained(topic)?);
        ensure!(
            retained == value && heard.last().is_some_and(|last| last == value),
            "{topic} should be {value:?}, but {retained:?} is retained, and a subscriber got {heard:?}"
        );
        Ok(())
    }

    fn wait_for(&mut self, topic: &str, value: &str) -> Result<()> {
        eventually(SETTLE, || self.check(topic, value))
    }

    fn publish(&self, topic: &str, payload: &[u8], qos: u8) -> Result<()> {
        let mut client = Client::simple(self.port, "")?;
        client.publish(topic, payload, qos)?;
        client.disconnect()
    }
}

/// A site and its hub, with an observer on each.
struct Deployment {
    hub: Hub,
    site: Cluster,
    state_topic: String,
    /// The line from the site to the hub.
    line: FaultProxy,
    /// The applications' address for the site, which leads to its first node until that is killed.
    balancer: FaultProxy,
    at_hub: Observer,
    at_site: Observer,
}

impl Deployment {
    fn start(name: &str, site_size: usize) -> Result<Self> {
        let hub = super::hub(1)?;
        // Shorten the time until the wills of a node that stays down are published.
        let config = (site_size > 1).then(|| "cluster.lost_after = 10s".to_owned());
        let site = Cluster::start_with(
            name,
            site_size,
            &NodeOptions { config, ..NodeOptions::default() },
        )?;
        let line = FaultProxy::start(hub.listeners()[0])?;
        let balancer = FaultProxy::start(address(&site.nodes[0]))?;
        let at_hub = Observer::start(&hub.cluster.nodes[0])?;
        let at_site = Observer::start(&site.nodes[site_size - 1])?;
        super::accept(&site, hub.invite(&invitation(name, line.address())?)?.trim())?;
        running(&site, "hub")?;
        let state_topic = format!("links/{name}");
        let mut this = Self { hub, site, state_topic, line, balancer, at_hub, at_site };
        this.wait_for_link()?;
        Ok(this)
    }

    fn port(&self) -> String {
        self.balancer.address().port().to_string()
    }

    fn wait_for_link(&mut self) -> Result<()> {
        link_becomes(&self.site, "hub", |link| {
            link["session"]["subscriptions"].as_u64() > Some(0)
        })?;
        self.at_hub.wait_for(&self.state_topic, "1")
    }

    /// Waits until an application at the site has subscribed to `filter`.
    fn wait_for_subscriber(&self, filter: &str) -> Result<()> {
        let rest = self.site.nodes.last().context("no node")?.rest();
        eventually(SETTLE, || rest.get("/subscriptions")?.expect_text(200, filter))
    }

    fn cut_line(&mut self) -> Result<()> {
        self.line.set(Fault::reset());
        link_becomes(&self.site, "hub", |link| link["status"] == "disconnected")?;
        self.at_hub.wait_for(&self.state_topic, "0")
    }

    fn heal_line(&mut self) -> Result<()> {
        self.line.heal();
        self.wait_for_link()
    }

    /// Kills the applications' node, and with it a client that does not return. That client's will
    /// shows when the node's wills are published.
    fn kill_site_node(&mut self, will_topic: &str) -> Result<()> {
        let connect = Connect::new("witness").will(will_topic, b"gone", 1, false);
        let _witness = Client::connect(self.site.nodes[0].mqtt_port(), &connect)?;
        self.site.nodes[0].kill();
        self.balancer.set(Fault::reset());
        Ok(())
    }

    /// Restarts the only node of the site, or leads the applications to another one.
    fn recover_site(&mut self) -> Result<()> {
        if let Some(next) = self.site.nodes.get(1) {
            self.balancer.set_target(address(next));
        } else {
            self.site.nodes[0].start()?;
            self.at_site.resume()?;
        }
        self.balancer.heal();
        Ok(())
    }

    /// Waits until the killed node's wills have reached both sides.
    fn wait_for_wills(&mut self, will_topic: &str) -> Result<()> {
        for side in [&mut self.at_site, &mut self.at_hub] {
            eventually(WAIT_TIMEOUT, || side.payloads(will_topic)?.pop().context("no will yet"))?;
        }
        // The other wills are due at the same time, but may come after the witness's.
        std::thread::sleep(Duration::from_secs(3));
        Ok(())
    }

    fn restart_hub(&mut self) -> Result<()> {
        self.hub.cluster.nodes[0].kill();
        link_becomes(&self.site, "hub", |link| link["status"] == "disconnected")?;
        self.hub.cluster.nodes[0].start()?;
        self.at_hub.resume()?;
        self.wait_for_link()
    }

    fn wait_on_both_sides(&mut self, topic: &str, value: &str) -> Result<()> {
        self.at_site.wait_for(topic, value).context("at the site")?;
        self.at_hub.wait_for(topic, value).context("at the hub")
    }

    fn check_both_sides(&mut self, topic: &str, value: &str) -> Result<()> {
        match (self.at_site.check(topic, value), self.at_hub.check(topic, value)) {
            (Err(site), Err(hub)) => anyhow::bail!("at the site: {site}\nat the hub: {hub}"),
            (site, hub) => site.context("at the site").and(hub.context("at the hub")),
        }
    }
}
