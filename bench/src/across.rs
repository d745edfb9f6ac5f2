//! Workloads between two places: over a link, over a bridge, between nodes of one cluster.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::broker::{Broker, Recipe};
use crate::clients::{Clients, FILTER, ms};
use crate::pair::{Pair, Setup};
use crate::process::Watched;
use crate::report::{Numbers, Run};
use crate::scenario::Shape;
use crate::wire::Version;
use crate::workload::{own_cpu, shape};
use crate::{
    boot, classes, cluster, cut, line_bytes, listing, logins, logins_http, noisy, overseas,
    retained, sinks, slow_line,
};

/// Names and meanings, as shown by `bench list` and in the report.
const WORKLOADS: &[(&str, &str)] = &[
    ("ret", "10,000 retained messages stored, then read by a late subscriber to #"),
    (
        "login",
        "10,000 clients with passwords that give up after 8 s: new ones, then the same again",
    ),
    ("loginhttp", "10,000 logins through an HTTP service that takes 100 ms, with pool_size = 128"),
    ("noisy", "connects and retained publishes on a node of three, beside each kind of flood"),
    ("dur", "q1 to persistent sessions, by what an acknowledgement survives"),
    ("x0", "q0 with publisher and subscriber on different nodes of three"),
    ("x1", "q1 the same way"),
    ("xmix0", "x0 with another topic for each message of a write, as from a gateway"),
    ("xmix1", "x1 the same way"),
    ("xlat0", "lat at QoS 0 between nodes"),
    ("xlat1", "lat the same way"),
    ("xrest", "GET /cluster/links with 100 links, through each node of three"),
    ("l0", "q0 across a link: publishers in one cluster, subscribers in the other"),
    ("l1", "q1 across a link"),
    ("llat", "QoS 1 in an open loop at 2,000 messages/s: local, across, and what crossing adds"),
    ("lbytes", "bytes on the link (TCP payload, both ways) while nobody wants 90 % of 2,000 msg/s"),
    ("ljson", "bytes on the link for JSON readings on 200 topics, 20 a second"),
    ("lbacklog", "the same for 10,000 readings that have waited during a cut"),
    ("lrandom", "the same for 64 random bytes, 1,000 a second"),
    ("llatest", "a class with `latest`: a million updates of 1,000 topics during a cut"),
    ("lhttp", "5,000 messages a second to nginx, one in each request; then a backlog"),
    ("lhttpbatch", "the same with 20,000 a second, in batches"),
    ("lkafka", "the same with 100,000 a second, to librdkafka's mock cluster"),
    ("lboot", "all routes told over a new link; --routes says how many"),
    ("lcut", "1,000 msg/s QoS 1, the link cut meanwhile; --cut and --cut-seconds say how"),
    ("lwan0", "l0 over 150 ms of round trip that lose one packet in a thousand; needs root"),
    ("lwan1", "l1 the same way"),
    ("lwancut", "lcut the same way, silent; --cut-seconds says how long"),
    ("lwan20k", "a backlog of --seconds over 20 kbit/s with 1.5 s of round trip; needs root"),
    ("lwan256k", "the same over 256 kbit/s with 600 ms and 1 % loss"),
    ("lwan10m", "the same over 10 Mbit/s with 100 ms"),
    ("lwanalarm", "alarms of a higher class behind 100 MB, over 20 kB/s with 600 ms of round trip"),
];

/// Those of this module, and those of a cluster.
pub(crate) fn workloads() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    WORKLOADS.iter().chain(cluster::WORKLOADS)
}

/// Knobs of these workloads.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// Another spanmq binary, whose clusters and links run in the same rounds.
    #[arg(long = "baseline", alias = "older", value_name = "PATH")]
    pub(crate) older: Option<String>,
    /// Also two clusters of three nodes each.
    #[arg(long)]
    pub(crate) three: bool,
    /// Routes of lboot and xroute, several times.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000])]
    pub(crate) routes: Vec<usize>,
    /// How lcut cuts the link.
    #[arg(long, value_enum, default_value = "silent")]
    pub(crate) cut: crate::proxy::Cut,
    /// How long lcut cuts it.
    #[arg(long, default_value_t = 3)]
    pub(crate) cut_seconds: u64,
    /// Only the rows of noisy, lwan20k, lwan256k and lwan10m whose names contain this.
    #[arg(long)]
    pub(crate) row: Option<String>,
}

impl Options {
    fn has_row(&self, name: &str) -> bool {
        self.row.as_ref().is_none_or(|part| name.contains(part))
    }
}

/// What `workload` is run with, ours first.
pub(crate) fn setups(
    workload: &str,
    binary: &str,
    recipes: &[Recipe],
    options: &Options,
) -> Vec<Setup> {
    let peer = recipes.iter().any(|recipe| recipe.name == "mosquitto");
    let binary = binary.to_owned();
    match workload {
        "ret" => return recipes.iter().cloned().map(Setup::Single).collect(),
        // The last one is what the others are compared with.
        "login" | "loginhttp" => return vec![Setup::Single(Recipe::spanmq(&binary))],
        _ if sinks::rate(workload).is_some() => return vec![Setup::Sink { binary }],
        "noisy" => {
            let floods =
                noisy::Flood::ALL.into_iter().filter(|flood| options.has_row(flood.name()));
            return floods.map(|flood| Setup::Noisy { binary: binary.clone(), flood }).collect();
        }
        "dur" => {
            let each = ["local_fsync", "local", "memory"];
            return each.map(|survives| Setup::Single(Recipe::durable(&binary, survives))).into();
        }
        "lwan0" | "lwan1" | "lwancut" => {
            let setups = [Some(Some(binary)), peer.then_some(None)];
            return setups.into_iter().flatten().map(|binary| Setup::Overseas { binary }).collect();
        }
        _ if slow_line::line(workload).is_some() => {
            let all = slow_line::Carrier::all(&binary, peer).into_iter();
            return all.filter(|it| options.has_row(&it.name())).map(Setup::SlowLine).collect();
        }
        _ if classes::WORKLOADS.contains(&workload) => {
            let all = [slow_line::Carrier::ClusterLink, slow_line::Carrier::MqttLinkOut];
            return all.map(|link| Setup::SlowLine(link(binary.clone()))).into();
        }
        _ if workload.starts_with('x') => {
            let cluster = |binary, is_older| Setup::Cluster { binary, is_older };
            let older = options.older.clone().map(|binary| cluster(binary, true));
            let has_single =
                matches!(workload, "x0" | "x1" | "xmix0" | "xmix1" | "xlat0" | "xlat1");
            let single = has_single.then(|| Setup::Single(Recipe::spanmq(&binary)));
            return [cluster(binary, false)].into_iter().chain(older).chain(single).collect();
        }
        _ => {}
    }
    let linked = |binary, nodes, is_older| Setup::Linked { binary, nodes, is_older };
    let mut setups = vec![linked(binary.clone(), 1, false)];
    setups.extend(options.older.clone().map(|binary| linked(binary, 1, true)));
    if line_bytes::WORKLOADS.contains(&workload) {
        setups.push(Setup::Site { binary: binary.clone() });
    }
    if matches!(workload, "l0" | "l1") || line_bytes::WORKLOADS.contains(&workload) {
        setups.push(Setup::Uncompressed { binary: binary.clone() });
    }
    if options.three && workload != "lboot" {
        setups.push(linked(binary, 3, false));
    }
    if peer && workload != "lboot" {
        setups.push(Setup::Bridge { everything: false });
    }
    if peer && workload == "lbytes" {
        setups.push(Setup::Bridge { everything: true });
    }
    setups
}

/// Runs `workload` once with fresh processes; several runs where it has steps of its own.
pub(crate) fn run(
    workload: &str,
    setup: &Setup,
    version: Version,
    length: Duration,
    options: &Options,
) -> anyhow::Result<Vec<Run>> {
    let named = |workload: String, numbers| Run { workload, setup: setup.name(), numbers };
    let one = |numbers| vec![named(workload.to_owned(), numbers)];
    if let Setup::SlowLine(carrier) = setup {
        return match slow_line::line(workload) {
            Some(line) => slow_line::run(line, carrier, version, length).map(one),
            None => classes::run(workload, carrier, version, length).map(one),
        };
    }
    match workload {
        _ if let Setup::Noisy { binary, flood } = setup => {
            noisy::run(binary, *flood, length).map(one)
        }
        "ret" => {
            let Setup::Single(recipe) = setup else { return Ok(Vec::new()) };
            retained::run(&Broker::start(recipe)?, version, retained::DEVICES).map(one)
        }
        "login" | "loginhttp" => {
            let Setup::Single(recipe) = setup else { return Ok(Vec::new()) };
            let run = if workload == "login" { logins::run } else { logins_http::run };
            run(recipe).map(one)
        }
        _ if let Setup::Sink { binary } = setup => {
            sinks::run(workload, binary, version, length).map(one)
        }
        "llat" => latency(setup, version, length).map(one),
        "lbytes" => bytes(setup, version, length).map(one),
        _ if line_bytes::WORKLOADS.contains(&workload) => {
            line_bytes::run(workload, setup, version, length).map(one)
        }
        "lwan0" | "lwan1" => overseas::run(workload, setup, version, length).map(one),
        "xrest" => {
            let Setup::Cluster { binary, .. } = setup else { return Ok(Vec::new()) };
            listing::run(binary, length).map(one)
        }
        "lboot" => {
            let Setup::Linked { binary, .. } = setup else { return Ok(Vec::new()) };
            let step = |count: &usize| {
                let numbers = boot::run(binary, *count, version)?;
                Ok(named(format!("lboot {count}"), numbers))
            };
            options.routes.iter().map(step).collect()
        }
        "lcut" | "lwancut" => outage(workload, setup, version, options),
        _ if cluster::WORKLOADS.iter().any(|(name, _)| *name == workload) => {
            let Setup::Cluster { binary, .. } = setup else { return Ok(Vec::new()) };
            let runs = cluster::run(workload, binary, version, length, &options.routes)?;
            Ok(runs.into_iter().map(|(name, numbers)| named(name, numbers)).collect())
        }
        _ => throughput(workload, setup, version, length).map(one),
    }
    .with_context(|| format!("{workload} with {}", setup.name()))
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
    let has_subtopics = workload.starts_with("xmix");
    let shape = Shape { qos, has_subtopics, keep: workload == "dur", ..shape };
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

/// 20 pairs at 2,000 messages/s in all.
fn open_loop(unheard: usize) -> anyhow::Result<Shape> {
    let shape = shape("q1").context("q1 has a shape")?;
    let (publishers, subscribers) = (20, 20 - unheard);
    Ok(Shape { publishers, subscribers, unheard, rate: Some(2_000.0), burst: 1, ..shape })
}

/// The same processes, clients and rate, once inside of the first place and once across.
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
    // A bridge has to be told what is wanted; a link finds out.
    let filter = match setup {
        Setup::Bridge { .. } => "bench/wanted/#",
        _ => FILTER,
    };
    let pair = Pair::start(setup, filter, true)?;
    let mut clients = Clients::connect(&pair.from, &pair.to, "bench", version, open_loop(18)?)?;
    clients.run(Duration::from_secs(1))?;
    let (before, handed) = (pair.link_bytes(), pair.forwarded()?);
    let messages = clients.run(length)?;
    // Acknowledgements of the last messages and the counters that are read now.
    std::thread::sleep(Duration::from_millis(500));
    let bytes = (pair.link_bytes() - before) as f64;
    let useful = messages.delivered() as f64;
    let forwarded = match (pair.forwarded()?.zip(handed), setup) {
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
