//! Workloads whose messages cross a link, a bridge, or the connection between two nodes of a
//! cluster.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::broker::{Broker, Recipe};
use crate::clients::{Clients, FILTER, ms};
use crate::cluster::{devices, growth};
use crate::pair::{Pair, Setup};
use crate::process::Monitored;
use crate::report::{Numbers, Run};
use crate::scenario::Shape;
use crate::wire::Version;
use crate::workload::{own_cpu, shape};
use crate::{
    boot, classes, cluster, cut, habits, line_bytes, listing, logins, logins_http, noisy, retained,
    sinks, slow_line, wan_throughput,
};

/// Workload names and descriptions, as shown by `bench list` and in the report.
const WORKLOADS: &[(&str, &str)] = &[
    ("ret", "10,000 retained messages stored, then read by a late subscriber to #"),
    ("login", "10,000 password logins with a client timeout of 8 s: first uncached, then cached"),
    ("loginhttp", "10,000 logins through an HTTP service that takes 100 ms, with pool_size = 128"),
    ("noisy", "connect and retained publish latency on one of three nodes, under each flood"),
    ("homes", "1,500 persistent pairs on one node at 5,000 messages/s, in twelve homes and in one"),
    ("dur", "q1 to persistent sessions, for each durability setting"),
    ("x0", "q0 in a three-node cluster, with publisher and subscriber on different nodes"),
    ("x1", "x0 at QoS 1"),
    ("xmix0", "x0 with a different topic for each message of a write, as a gateway sends them"),
    ("xmix1", "xmix0 at QoS 1"),
    ("xlat0", "lat at QoS 0 between nodes"),
    ("xlat1", "lat at QoS 1 between nodes"),
    ("xrest", "GET /cluster/links with 100 links, through each of three nodes"),
    ("l0", "q0 across a link: publishers in one cluster, subscribers in the other"),
    ("l1", "q1 across a link"),
    ("llat", "QoS 1 latency at 2,000 messages/s (open loop): local, across a link, difference"),
    ("lbytes", "link bytes (TCP payload, both ways) at 2,000 msg/s, 90 % without a subscriber"),
    ("ljson", "bytes on the link for JSON readings on 200 topics, 20 a second"),
    ("lbacklog", "bytes on the link for a backlog of 10,000 readings after an outage"),
    ("lrandom", "bytes on the link for payloads of 64 random bytes, 1,000 a second"),
    ("llatest", "a class with `latest`: a million updates of 1,000 topics during an outage"),
    ("lhttp", "5,000 messages a second to nginx, one in each request; then a backlog"),
    ("lhttpbatch", "lhttp with 20,000 messages a second, in batches"),
    ("lkafka", "100,000 messages a second to librdkafka's mock Kafka cluster; then a backlog"),
    ("lboot", "initial route sync over a new link; --routes sets the number of routes"),
    ("lcut", "1,000 msg/s at QoS 1 during a link outage; see --cut and --cut-seconds"),
    ("lwan0", "l0 over a WAN with a round trip of 150 ms and 0.1 % packet loss; needs root"),
    ("lwan1", "lwan0 at QoS 1"),
    ("lwancut", "lcut over the WAN of lwan0, dropping all packets for --cut-seconds"),
    ("lwan20k", "a backlog worth --seconds over 20 kbit/s with a round trip of 1.5 s; needs root"),
    ("lwan256k", "lwan20k over 256 kbit/s with a round trip of 600 ms and 1 % loss"),
    ("lwan10m", "lwan20k over 10 Mbit/s with a round trip of 100 ms"),
    ("lwanalarm", "high-priority alarms behind a 100 MB backlog, at 20 kB/s and 600 ms round trip"),
];

/// The workloads of this module, followed by those of clusters and of devices.
pub(crate) fn workloads() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    WORKLOADS.iter().chain(cluster::WORKLOADS).chain(habits::WORKLOADS)
}

/// Command-line options of the link and cluster workloads.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// A second spanmq binary to compare with; its clusters and links run in the same rounds.
    #[arg(long, value_name = "PATH")]
    pub(crate) baseline: Option<String>,
    /// Also runs link workloads between two clusters of three nodes each.
    #[arg(long)]
    pub(crate) three: bool,
    /// Also runs the xfleet workloads on Debian's RabbitMQ, except xfleetgroup: RabbitMQ has no shared
    /// subscriptions.
    #[arg(long)]
    pub(crate) rabbitmq: bool,
    /// Route counts for the lboot and xroute workloads; each count gets its own run.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000])]
    pub(crate) routes: Vec<usize>,
    /// How the lcut workload interrupts the link.
    #[arg(long, value_enum, default_value = "silent")]
    pub(crate) cut: crate::proxy::Cut,
    /// How long the lcut workload interrupts the link, in seconds.
    #[arg(long, default_value_t = 3)]
    pub(crate) cut_seconds: u64,
    /// Runs only those rows of noisy, lwan20k, lwan256k and lwan10m whose names contain this text.
    #[arg(long)]
    pub(crate) row: Option<String>,
    #[command(flatten)]
    pub(crate) growth: growth::Options,
    #[command(flatten)]
    pub(crate) habits: habits::Options,
}

impl Options {
    fn has_row(&self, name: &str) -> bool {
        self.row.as_ref().is_none_or(|part| name.contains(part))
    }
}

/// The broker arrangements that `workload` runs against, SpanMQ first. The last one is the baseline
/// for the ratios in the result table.
pub(crate) fn setups(
    workload: &str,
    binary: &str,
    recipes: &[Recipe],
    options: &Options,
) -> Vec<Setup> {
    let mosquitto = recipes.iter().find(|recipe| recipe.name == "mosquitto");
    if habits::contains(workload) {
        return habits::setups(workload, binary, options.baseline.as_deref(), mosquitto);
    }
    let (mosquitto, binary) = (mosquitto.is_some(), binary.to_owned());
    match workload {
        "ret" => return recipes.iter().cloned().map(Setup::Single).collect(),
        "login" | "loginhttp" => return vec![Setup::Single(Recipe::spanmq(&binary))],
        _ if sinks::rate(workload).is_some() => return sink_setups(binary, options),
        "noisy" => {
            let floods =
                noisy::Flood::ALL.into_iter().filter(|flood| options.has_row(flood.name()));
            return floods.map(|flood| Setup::Noisy { binary: binary.clone(), flood }).collect();
        }
        "homes" => {
            let one = Recipe::changed(&binary, "one home", "session.homes_per_node = 1");
            return [Recipe::spanmq(&binary), one].map(Setup::Single).into();
        }
        "dur" => {
            let each = ["local_fsync", "local", "memory"];
            return each.map(|level| Setup::Single(Recipe::durable(&binary, level))).into();
        }
        "lwan0" | "lwan1" | "lwancut" => {
            let setups = [Some(Some(binary)), mosquitto.then_some(None)];
            return setups.into_iter().flatten().map(|binary| Setup::OverWan { binary }).collect();
        }
        _ if slow_line::line(workload).is_some() => {
            let all = slow_line::Transport::all(&binary, mosquitto).into_iter();
            return all.filter(|it| options.has_row(&it.name())).map(Setup::SlowLine).collect();
        }
        _ if classes::WORKLOADS.contains(&workload) => {
            let all = [slow_line::Transport::ClusterLink, slow_line::Transport::MqttLinkOut];
            return all.map(|link| Setup::SlowLine(link(binary.clone()))).into();
        }
        _ if workload.starts_with('x') => return cluster_setups(workload, binary, options),
        _ => {}
    }
    link_setups(workload, binary, mosquitto, options)
}

fn link_setups(workload: &str, binary: String, mosquitto: bool, options: &Options) -> Vec<Setup> {
    let linked = |binary, nodes, is_baseline| Setup::Linked { binary, nodes, is_baseline };
    let mut setups = vec![linked(binary.clone(), 1, false)];
    setups.extend(options.baseline.clone().map(|binary| linked(binary, 1, true)));
    if line_bytes::WORKLOADS.contains(&workload) {
        setups.push(Setup::Site { binary: binary.clone() });
    }
    if matches!(workload, "l0" | "l1") || line_bytes::WORKLOADS.contains(&workload) {
        setups.push(Setup::Uncompressed { binary: binary.clone() });
    }
    if options.three && workload != "lboot" {
        setups.push(linked(binary, 3, false));
    }
    if mosquitto && workload != "lboot" {
        setups.push(Setup::Bridge { everything: false });
    }
    if mosquitto && workload == "lbytes" {
        setups.push(Setup::Bridge { everything: true });
    }
    setups
}

/// Runs `workload` once with fresh processes. A workload with several steps returns one `Run` per
/// step. Those of [`devices`] run all their setups together instead.
pub(crate) fn run(
    workload: &str,
    setup: &Setup,
    version: Version,
    length: Duration,
    options: &Options,
) -> anyhow::Result<Vec<Run>> {
    let named = |workload: String, numbers| Run { workload, setup: setup.name(), numbers };
    let one = |numbers| vec![named(workload.to_owned(), numbers)];
    let steps =
        |all: Vec<(String, Numbers)>| Vec::from_iter(all.into_iter().map(|it| named(it.0, it.1)));
    if let Setup::SlowLine(transport) = setup {
        return match slow_line::line(workload) {
            Some(line) => slow_line::run(line, transport, version, length).map(one),
            None => classes::run(workload, transport, version, length).map(one),
        };
    }
    match workload {
        _ if habits::contains(workload) => {
            habits::run(workload, setup, version, length, &options.habits).map(steps)
        }
        _ if let Setup::Noisy { binary, flood } = setup => {
            noisy::run(binary, *flood, length).map(one)
        }
        "ret" if let Setup::Single(recipe) = setup => {
            retained::run(&Broker::start(recipe)?, version, retained::DEVICES).map(one)
        }
        "login" if let Setup::Single(recipe) = setup => logins::run(recipe).map(one),
        "loginhttp" if let Setup::Single(recipe) = setup => logins_http::run(recipe).map(one),
        _ if let Setup::Sink { binary, .. } = setup => {
            sinks::run(workload, binary, version, length).map(one)
        }
        "llat" => latency(setup, version, length).map(one),
        "lbytes" => bytes(setup, version, length).map(one),
        _ if line_bytes::WORKLOADS.contains(&workload) => {
            line_bytes::run(workload, setup, version, length).map(one)
        }
        "lwan0" | "lwan1" => wan_throughput::run(workload, setup, version, length).map(one),
        "xrest" if let Setup::Cluster { binary, .. } = setup => {
            listing::run(binary, length).map(one)
        }
        "lboot" if let Setup::Linked { binary, .. } = setup => {
            let step =
                |it: &usize| Ok(named(format!("lboot {it}"), boot::run(binary, *it, version)?));
            options.routes.iter().map(step).collect()
        }
        "lcut" | "lwancut" => outage(workload, setup, version, options),
        _ if growth::WORKLOADS.contains(&workload) => {
            growing(workload, setup, version, length, options)
        }
        _ if cluster::WORKLOADS.iter().any(|(name, _)| *name == workload) => {
            let Setup::Cluster { binary, .. } = setup else { return Ok(Vec::new()) };
            cluster::run(workload, binary, version, length, &options.routes).map(steps)
        }
        _ => throughput(workload, setup, version, length).map(one),
    }
    .with_context(|| format!("{workload} with {}", setup.name()))
}

fn cluster_setups(workload: &str, binary: String, options: &Options) -> Vec<Setup> {
    let cluster = |binary, is_baseline| Setup::Cluster { binary, is_baseline };
    let has_rabbitmq =
        options.rabbitmq && devices::shape(workload).is_some_and(|it| !it.is_shared());
    let has_single = matches!(workload, "x0" | "x1" | "xmix0" | "xmix1" | "xlat0" | "xlat1");
    let others = [
        has_rabbitmq.then_some(Setup::RabbitMq),
        options.baseline.clone().map(|binary| cluster(binary, true)),
        has_single.then(|| Setup::Single(Recipe::spanmq(&binary))),
    ];
    [cluster(binary, false)].into_iter().chain(others.into_iter().flatten()).collect()
}

fn sink_setups(binary: String, options: &Options) -> Vec<Setup> {
    let baseline = options.baseline.clone().map(|binary| Setup::Sink { binary, is_baseline: true });
    [Setup::Sink { binary, is_baseline: false }].into_iter().chain(baseline).collect()
}

fn growing(
    workload: &str,
    setup: &Setup,
    version: Version,
    length: Duration,
    options: &Options,
) -> anyhow::Result<Vec<Run>> {
    let Setup::Cluster { binary, is_baseline } = setup else { return Ok(Vec::new()) };
    let (is_baseline, options) = (*is_baseline, &options.growth);
    let steps = growth::Trial { binary, is_baseline, version, length, options }.run(workload)?;
    // The setup's own name says "three nodes", which does not hold here.
    let name = if is_baseline { "baseline" } else { "SpanMQ" };
    let run = |(workload, numbers)| Run { workload, setup: name.to_owned(), numbers };
    Ok(steps.into_iter().map(run).collect())
}

fn outage(
    workload: &str,
    setup: &Setup,
    version: Version,
    options: &Options,
) -> anyhow::Result<Vec<Run>> {
    let numbers = cut::run(setup, version, options.cut, Duration::from_secs(options.cut_seconds))?;
    let workload = match workload {
        "lcut" => format!("lcut {} s, {:?}", options.cut_seconds, options.cut),
        _ => format!("lwancut {} s", options.cut_seconds),
    };
    Ok(vec![Run { workload, setup: setup.name(), numbers }])
}

fn throughput(
    workload: &str,
    setup: &Setup,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let single = if workload.starts_with("xlat") { "lat" } else { "q1" };
    let shape = shape(single).context("lat and q1 have a shape")?;
    let qos = if workload.ends_with('0') { 0 } else { 1 };
    let topics = if workload.starts_with("xmix") { shape.burst } else { 0 };
    let subtopics = (0..topics).map(|number| number.to_string()).collect();
    let shape = Shape { qos, subtopics, keep: workload == "dur", ..shape };
    let pair = Pair::start(setup, FILTER, false)?;
    let mut clients = Clients::connect(&pair.from, &pair.to, "bench", version, shape)?;
    clients.run(Duration::from_secs(1))?;
    let (start, cpu, own) = (Instant::now(), pair.cpu()?, own_cpu()?);
    let messages = clients.run(length)?;
    let took = start.elapsed().as_secs_f64();
    let delivered = messages.delivered() as f64;
    let each = |time: Duration| time.as_secs_f64() * 1e6 / delivered;
    Ok(vec![
        ("CPU µs each", each(pair.cpu()?.saturating_sub(cpu))),
        ("messages/s", delivered / took),
        ("generator µs", each(own_cpu()?.saturating_sub(own))),
        ("memory MB", pair.memory()? as f64 / 1e6),
        ("p50 ms", ms(&messages, 0.5)),
        ("p99 ms", ms(&messages, 0.99)),
    ])
}

/// A fixed-rate load of 20 publishers at 2,000 messages/s in total. `unmatched` of them have no
/// subscriber.
fn open_loop(unmatched: usize) -> anyhow::Result<Shape> {
    let shape = shape("q1").context("q1 has a shape")?;
    let (publishers, subscribers) = (20, 20 - unmatched);
    Ok(Shape { publishers, subscribers, unmatched, rate: Some(2_000.0), burst: 1, ..shape })
}

/// Measures latency twice with the same processes and rate: within the sending side, then across
/// the link.
fn latency(setup: &Setup, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    let pair = Pair::start(setup, FILTER, false)?;
    let mut local = Clients::connect(&pair.from, &pair.from, "local", version, open_loop(0)?)?;
    local.run(Duration::from_secs(1))?;
    let near = local.run(length)?;
    drop(local);
    let mut clients = Clients::connect(&pair.from, &pair.to, "bench", version, open_loop(0)?)?;
    clients.run(Duration::from_secs(1))?;
    let far = clients.run(length)?;
    Ok(vec![
        ("added p50 ms", ms(&far, 0.5) - ms(&near, 0.5)),
        ("added p99 ms", ms(&far, 0.99) - ms(&near, 0.99)),
        ("local p50 ms", ms(&near, 0.5)),
        ("local p99 ms", ms(&near, 0.99)),
        ("across p50 ms", ms(&far, 0.5)),
        ("across p99 ms", ms(&far, 0.99)),
    ])
}

fn bytes(setup: &Setup, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    // Give a bridge only the subscribed filter, for a fair comparison: a link narrows its filter to
    // the remote's subscriptions by itself.
    let filter = match setup {
        Setup::Bridge { .. } => "bench/wanted/#",
        _ => FILTER,
    };
    let pair = Pair::start(setup, filter, true)?;
    let mut clients = Clients::connect(&pair.from, &pair.to, "bench", version, open_loop(18)?)?;
    clients.run(Duration::from_secs(1))?;
    let (before, forwarded_before) = (pair.link_bytes(), pair.forwarded()?);
    let messages = clients.run(length)?;
    // Wait for the last messages to be acknowledged, so that the counters below include them.
    std::thread::sleep(Duration::from_millis(500));
    let bytes = (pair.link_bytes() - before) as f64;
    let useful = messages.delivered() as f64;
    let forwarded = match (pair.forwarded()?.zip(forwarded_before), setup) {
        (Some((now, before)), _) => (now - before) as f64,
        (None, Setup::Bridge { everything: true }) => messages.sent() as f64,
        (None, _) => useful,
    };
    Ok(vec![
        ("bytes per useful message", bytes / useful),
        ("bytes per forwarded message", bytes / forwarded),
        ("forwarded", forwarded),
        ("useful", useful),
        ("published", messages.sent() as f64),
    ])
}
