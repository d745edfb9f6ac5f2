//! Two places and what carries messages from the first to the second: linked SpanMQ clusters, one
//! SpanMQ cluster, or a mosquitto with a bridge to another.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::broker::{Broker, Recipe};
use crate::fleet::Fleet;
use crate::ocean::{Line, Ocean};
use crate::process::Watched;
use crate::proxy::Proxy;

/// What is told apart in the tables.
#[derive(Debug, Clone)]
pub(crate) enum Setup {
    /// One broker, which is both places.
    Single(Recipe),
    /// One node with a link to HTTP or Kafka.
    Sink { binary: String },
    /// Two linked clusters of so many nodes, perhaps of an older version.
    Linked { binary: String, nodes: usize, is_older: bool },
    /// Two linked nodes with `compression = off`.
    Uncompressed { binary: String },
    /// A node that sends to another over an MQTT link, as a site does.
    Site { binary: String },
    /// One cluster of three; messages go from each node to the next.
    Cluster { binary: String, is_older: bool },
    /// mosquitto with a bridge for everything, or for just the wanted filter.
    Bridge { everything: bool },
    /// Two linked nodes, or two mosquittos with a bridge, with an ocean between them.
    Overseas { binary: Option<String> },
    /// A row of the tables of slow lines, which start their own places.
    SlowLine(crate::slow_line::Carrier),
    /// A cluster of three, with one client that floods it.
    Noisy { binary: String, flood: crate::noisy::Flood },
}

impl Setup {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Single(recipe) => recipe.name.clone(),
            Self::Sink { .. } => "SpanMQ".to_owned(),
            Self::Noisy { flood, .. } => flood.name().to_owned(),
            Self::Linked { nodes, is_older, .. } => {
                format!("{}SpanMQ link {nodes}+{nodes}", if *is_older { "older " } else { "" })
            }
            Self::Uncompressed { .. } => "SpanMQ link, uncompressed".to_owned(),
            Self::Site { .. } => "SpanMQ MQTT link".to_owned(),
            Self::Cluster { is_older: true, .. } => "three nodes, baseline".to_owned(),
            Self::Cluster { .. } => "three nodes".to_owned(),
            Self::Bridge { everything: true } => "mosquitto bridge on #".to_owned(),
            Self::Bridge { everything: false } => "mosquitto bridge, exact filter".to_owned(),
            Self::Overseas { binary: Some(_) } => "SpanMQ link".to_owned(),
            Self::Overseas { binary: None } => "mosquitto bridge".to_owned(),
            Self::SlowLine(carrier) => carrier.name(),
        }
    }
}

enum Parts {
    Single(Broker),
    Linked(Fleet, Fleet),
    Cluster(Fleet),
    Bridge(Broker, Broker),
}

/// Both places, running.
pub(crate) struct Pair {
    parts: Parts,
    /// Where publishers connect.
    pub(crate) from: Vec<SocketAddr>,
    /// Where subscribers connect.
    pub(crate) to: Vec<SocketAddr>,
    /// What the link goes through, when that was asked for.
    pub(crate) proxies: Vec<Proxy>,
    /// What lies between both places, if it is that.
    _ocean: Option<Ocean>,
}

impl Pair {
    /// Starts a setup. A link or bridge on an exact filter carries `filter`; with `through_proxy`
    /// all of its connections go through [`Pair::proxies`].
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
            Setup::Overseas { binary: Some(binary) } => {
                let Ocean { near, far, .. } = *ocean.insert(Ocean::start(Line::OCEAN)?);
                let a = Fleet::start_at(binary, "bench-a", 1, near)?;
                let b = Fleet::start_at(binary, "bench-b", 1, far)?;
                linked(a, b, filter, json!({}), |servers| Ok(servers.to_vec()))?
            }
            Setup::Overseas { binary: None } => {
                let Ocean { near, far, .. } = *ocean.insert(Ocean::start(Line::OCEAN)?);
                let remote = Broker::start_at(&Recipe::mosquitto(), far)?;
                let bridge = Recipe::mosquitto_bridge(filter, remote.address);
                let local = Broker::start_at(&bridge, near)?;
                let (from, to) = (vec![local.address], vec![remote.address]);
                (Parts::Bridge(local, remote), from, to)
            }
            Setup::SlowLine(carrier) => anyhow::bail!("{} is no pair", carrier.name()),
            Setup::Noisy { .. } | Setup::Sink { .. } => {
                anyhow::bail!("{} is no pair", setup.name())
            }
        };
        Ok(Self { parts, from, to, proxies, _ocean: ocean })
    }

    /// Bytes that went over the link so far.
    pub(crate) fn link_bytes(&self) -> u64 {
        self.proxies.iter().map(Proxy::bytes).sum()
    }

    /// Messages that the first place has handed to its link so far, where it counts them.
    pub(crate) fn forwarded(&self) -> anyhow::Result<Option<u64>> {
        let Parts::Linked(a, b) = &self.parts else { return Ok(None) };
        Ok(a.link_metrics(b.name)?["forwarding"]["success"].as_u64())
    }

    fn sides(&self) -> Vec<&dyn Watched> {
        match &self.parts {
            Parts::Single(broker) => vec![broker],
            Parts::Linked(a, b) => vec![a, b],
            Parts::Cluster(cluster) => vec![cluster],
            Parts::Bridge(a, b) => vec![a, b],
        }
    }
}

impl Watched for Pair {
    fn cpu(&self) -> anyhow::Result<Duration> {
        self.sides().iter().map(|side| side.cpu()).sum()
    }

    fn memory(&self) -> anyhow::Result<u64> {
        self.sides().iter().map(|side| side.memory()).sum()
    }
}

/// Links two clusters, `b` of which wants `filter`; `reach` says where the nodes of one are reached.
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

/// Two clusters that know nothing of each other yet.
pub(crate) fn fleets(binary: &str, nodes: usize) -> anyhow::Result<(Fleet, Fleet)> {
    Ok((Fleet::start(binary, "bench-a", nodes)?, Fleet::start(binary, "bench-b", nodes)?))
}
