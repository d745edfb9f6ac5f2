//! A sending side, a receiving side, and the path between them: two linked SpanMQ clusters, the
//! nodes of one cluster, or two bridged mosquittos.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::broker::{Broker, Recipe};
use crate::fleet::Fleet;
use crate::process::Monitored;
use crate::proxy::Proxy;
use crate::wan::{Line, Wan};

/// The broker arrangement that a workload runs against. Each is one row in the result tables.
#[derive(Debug, Clone)]
pub(crate) enum Setup {
    /// One broker, which serves both publishers and subscribers.
    Single(Recipe),
    /// One node, whose workload starts and configures it.
    Node { binary: String, is_baseline: bool },
    /// One node with a link to HTTP or Kafka.
    Sink { binary: String, is_baseline: bool },
    /// Two linked clusters of `nodes` nodes each. `is_baseline` marks the `--baseline` binary.
    Linked { binary: String, nodes: usize, is_baseline: bool },
    /// Two linked nodes with `compression = off`.
    Uncompressed { binary: String },
    /// A node that sends to another over an MQTT link, as a site does.
    Site { binary: String },
    /// One three-node cluster. If a publisher is on node `i`, its subscriber is on the next node.
    Cluster { binary: String, is_baseline: bool },
    /// Three nodes of RabbitMQ, with quorum queues for persistent sessions.
    RabbitMq,
    /// Two mosquittos with a bridge for `#`, or for just the subscribed filter.
    Bridge { everything: bool },
    /// Two linked nodes, or two bridged mosquittos if `binary` is `None`, across the emulated WAN.
    OverWan { binary: Option<String> },
    /// One way to carry messages, to be compared with others in the workloads for slow networks and
    /// traffic classes. These workloads start their own brokers.
    SlowLine(crate::slow_line::Transport),
    /// A three-node cluster, with one client that floods it.
    Noisy { binary: String, flood: crate::noisy::Flood },
}

impl Setup {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Single(recipe) => recipe.name.clone(),
            Self::Node { is_baseline: false, .. } | Self::Sink { is_baseline: false, .. } => {
                "SpanMQ".to_owned()
            }
            Self::Node { is_baseline: true, .. } | Self::Sink { is_baseline: true, .. } => {
                "SpanMQ, baseline".to_owned()
            }
            Self::Noisy { flood, .. } => flood.name().to_owned(),
            Self::Linked { nodes, is_baseline, .. } => {
                format!(
                    "SpanMQ link {nodes}+{nodes}{}",
                    if *is_baseline { ", baseline" } else { "" }
                )
            }
            Self::Uncompressed { .. } => "SpanMQ link, uncompressed".to_owned(),
            Self::Site { .. } => "SpanMQ MQTT link".to_owned(),
            Self::Cluster { is_baseline: true, .. } => "three nodes, baseline".to_owned(),
            Self::Cluster { .. } => "three nodes".to_owned(),
            Self::RabbitMq => "three nodes of RabbitMQ".to_owned(),
            Self::Bridge { everything: true } => "mosquitto bridge on #".to_owned(),
            Self::Bridge { everything: false } => "mosquitto bridge, exact filter".to_owned(),
            Self::OverWan { binary: Some(_) } => "SpanMQ link".to_owned(),
            Self::OverWan { binary: None } => "mosquitto bridge".to_owned(),
            Self::SlowLine(transport) => transport.name(),
        }
    }
}

enum Parts {
    Single(Broker),
    Linked(Fleet, Fleet),
    Cluster(Fleet),
    Bridge(Broker, Broker),
}

/// The running sending and receiving sides of a setup.
pub(crate) struct Pair {
    parts: Parts,
    /// Where publishers connect.
    pub(crate) from: Vec<SocketAddr>,
    /// Where subscribers connect.
    pub(crate) to: Vec<SocketAddr>,
    /// The proxies that the link's connections go through. Empty unless `through_proxy` was set.
    pub(crate) proxies: Vec<Proxy>,
    /// The emulated WAN between the two sides, if the setup uses one.
    _ocean: Option<Wan>,
}

impl Pair {
    /// Starts the brokers of `setup`, and makes their link or bridge forward `filter`. With
    /// `through_proxy`, all connections between the two sides go through [`Pair::proxies`].
    pub(crate) fn start(setup: &Setup, filter: &str, through_proxy: bool) -> anyhow::Result<Self> {
        let mut proxies = Vec::new();
        let mut reach = |targets: &[SocketAddr]| match through_proxy {
            true => through_proxies(targets, &mut proxies),
            false => Ok(targets.to_vec()),
        };
        let mut ocean = None;
        let (parts, from, to) = match setup {
            Setup::Single(recipe) => {
                let broker = Broker::start(recipe)?;
                let place = vec![broker.address];
                (Parts::Single(broker), place.clone(), place)
            }
            Setup::Linked { binary, nodes, .. } => {
                let (a, b) = fleets(binary, *nodes)?;
                linked(a, b, filter, json!({}), reach)?
            }
            Setup::Uncompressed { binary } => {
                let (a, b) = fleets(binary, 1)?;
                linked(a, b, filter, json!({ "compression": "off" }), reach)?
            }
            Setup::Site { binary } => site(binary, filter, reach)?,
            Setup::Cluster { binary, .. } => {
                let cluster = Fleet::start(binary, "bench", 3)?;
                let from = cluster.mqtt();
                let mut to = from.clone();
                to.rotate_left(1);
                (Parts::Cluster(cluster), from, to)
            }
            Setup::Bridge { everything } => {
                let remote = Broker::start(&Recipe::mosquitto())?;
                let filter = if *everything { "#" } else { filter };
                let bridge = Recipe::mosquitto_bridge(filter, reach(&[remote.address])?[0]);
                let local = Broker::start(&bridge)?;
                let (from, to) = (vec![local.address], vec![remote.address]);
                (Parts::Bridge(local, remote), from, to)
            }
            Setup::OverWan { binary: Some(binary) } => {
                let Wan { near, far, .. } = *ocean.insert(Wan::start(Line::LONG_HAUL)?);
                let a = Fleet::start_at(binary, "bench-a", 1, near)?;
                let b = Fleet::start_at(binary, "bench-b", 1, far)?;
                linked(a, b, filter, json!({}), |servers| Ok(servers.to_vec()))?
            }
            Setup::OverWan { binary: None } => {
                let Wan { near, far, .. } = *ocean.insert(Wan::start(Line::LONG_HAUL)?);
                let remote = Broker::start_at(&Recipe::mosquitto(), far)?;
                let bridge = Recipe::mosquitto_bridge(filter, remote.address);
                let local = Broker::start_at(&bridge, near)?;
                let (from, to) = (vec![local.address], vec![remote.address]);
                (Parts::Bridge(local, remote), from, to)
            }
            Setup::SlowLine(transport) => anyhow::bail!("{} is not a pair", transport.name()),
            Setup::Node { .. } | Setup::Noisy { .. } | Setup::Sink { .. } | Setup::RabbitMq => {
                anyhow::bail!("{} is not a pair", setup.name())
            }
        };
        Ok(Self { parts, from, to, proxies, _ocean: ocean })
    }

    /// Bytes that went over the link so far.
    pub(crate) fn link_bytes(&self) -> u64 {
        self.proxies.iter().map(Proxy::bytes).sum()
    }

    /// The number of messages that the sending side has forwarded so far. `None` unless the setup
    /// is a SpanMQ link.
    pub(crate) fn forwarded(&self) -> anyhow::Result<Option<u64>> {
        let Parts::Linked(a, b) = &self.parts else { return Ok(None) };
        Ok(a.link_metrics(b.name)?["forwarding"]["success"].as_u64())
    }

    fn sides(&self) -> Vec<&dyn Monitored> {
        match &self.parts {
            Parts::Single(broker) => vec![broker],
            Parts::Linked(a, b) => vec![a, b],
            Parts::Cluster(cluster) => vec![cluster],
            Parts::Bridge(a, b) => vec![a, b],
        }
    }
}

impl Monitored for Pair {
    fn pids(&self) -> Vec<u32> {
        self.sides().iter().flat_map(|side| side.pids()).collect()
    }
}

/// Links two clusters so that `b` receives `filter` from `a`. `reach` maps node addresses to the
/// addresses that the link dials.
fn linked(
    a: Fleet,
    b: Fleet,
    filter: &str,
    mut settings_of_a: Value,
    mut reach: impl FnMut(&[SocketAddr]) -> anyhow::Result<Vec<SocketAddr>>,
) -> anyhow::Result<(Parts, Vec<SocketAddr>, Vec<SocketAddr>)> {
    let (from, to) = (a.mqtt(), b.mqtt());
    settings_of_a["topics"] = json!([]);
    a.link_with(b.name, &reach(&to)?, settings_of_a)?;
    b.link(a.name, &reach(&from)?, &[filter])?;
    a.runs(b.name)?;
    b.runs(a.name)?;
    Ok((Parts::Linked(a, b), from, to))
}

fn site(
    binary: &str,
    filter: &str,
    mut reach: impl FnMut(&[SocketAddr]) -> anyhow::Result<Vec<SocketAddr>>,
) -> anyhow::Result<(Parts, Vec<SocketAddr>, Vec<SocketAddr>)> {
    let (a, b) = fleets(binary, 1)?;
    let (from, to) = (a.mqtt(), b.mqtt());
    a.link_with(
        b.name,
        &reach(&to)?,
        json!({ "protocol": "mqtt", "topics": [], "send": [filter] }),
    )?;
    a.runs(b.name)?;
    Ok((Parts::Linked(a, b), from, to))
}

/// Starts a proxy for each target, and returns their addresses.
fn through_proxies(
    targets: &[SocketAddr],
    proxies: &mut Vec<Proxy>,
) -> anyhow::Result<Vec<SocketAddr>> {
    let started = targets.iter().copied().map(Proxy::start).collect::<anyhow::Result<Vec<_>>>()?;
    let addresses = started.iter().map(|proxy| proxy.address).collect();
    proxies.extend(started);
    Ok(addresses)
}

/// Starts two clusters that are not linked yet.
pub(crate) fn fleets(binary: &str, nodes: usize) -> anyhow::Result<(Fleet, Fleet)> {
    Ok((Fleet::start(binary, "bench-a", nodes)?, Fleet::start(binary, "bench-b", nodes)?))
}
