//! Workloads of a device fleet on three nodes: many clients that each send one message at a time.
//! Unlike the other workloads, they keep the default in-flight window.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::rabbitmq::Rabbits;
use crate::broker::Broker;
use crate::clients::{Clients, ms};
use crate::fleet::Fleet;
use crate::pair::Setup;
use crate::process::Monitored;
use crate::report::{Numbers, Run};
use crate::scenario::Shape;
use crate::system_calls::SystemCalls;
use crate::wire::Version;

const DEFAULT_WINDOW: &str = "mqtt.max_inflight = 32\n";
/// Long enough for the session homes that the connects have opened to get their copies.
const WARM_UP: Duration = Duration::from_secs(3);
/// How long a setup carries the load at a time. Every publisher sends at least once in it.
const TURN: Duration = Duration::from_secs(1);

/// The traffic of a workload of this module, or `None` for any other name.
pub(crate) fn shape(workload: &str) -> Option<Shape> {
    let clean = |count, qos| Shape::pairs(count, qos, 64, 1, 1);
    let persistent = |count| Shape { keep: true, keep_publishers: true, ..clean(count, 1) };
    Some(match workload {
        "xfleet" => Shape { rate: Some(2_000.0), ..persistent(1_000) },
        "xfleetmax" => persistent(1_000),
        "xfleetgroup" => Shape { rate: Some(3_000.0), subscribers: 6, ..persistent(3_000) },
        "xfleet0" => Shape { rate: Some(3_000.0), ..clean(1_000, 0) },
        "homes" => Shape { rate: Some(5_000.0), ..persistent(1_500) },
        _ => return None,
    })
}

/// Runs one round with fresh processes, and returns a result for each turn of each setup.
///
/// The speed of a shared machine drifts within seconds, by more than two builds differ. All setups
/// therefore stay up for the whole round, and take turns at carrying the load. RabbitMQ runs alone,
/// because it stays busy after its turn, which multiplies the latency of the next.
pub(crate) fn round(
    workload: &str,
    shape: &Shape,
    setups: &[Setup],
    length: Duration,
) -> anyhow::Result<Vec<Run>> {
    let (alone, together): (Vec<_>, Vec<_>) =
        setups.iter().partition(|it| matches!(it, Setup::RabbitMq));
    let mut runs = take_turns(workload, shape, &together, length)?;
    runs.extend(take_turns(workload, shape, &alone, length)?);
    // The report takes the last setup as its baseline.
    runs.sort_by_cached_key(|run| setups.iter().position(|it| it.name() == run.setup));
    Ok(runs)
}

fn take_turns(
    workload: &str,
    shape: &Shape,
    setups: &[&Setup],
    length: Duration,
) -> anyhow::Result<Vec<Run>> {
    let failed = |setup: &Setup| format!("{workload} with {}", setup.name());
    let start = |setup| Loaded::start(setup, shape.clone()).with_context(|| failed(setup));
    let mut loaded = setups.iter().copied().map(start).collect::<anyhow::Result<Vec<_>>>()?;
    let mut runs = Vec::new();
    for _ in 0..length.div_duration_f64(TURN).ceil() as u64 {
        for (setup, loaded) in setups.iter().zip(&mut loaded) {
            let numbers = loaded.take_turn().with_context(|| failed(setup))?;
            runs.push(Run { workload: workload.to_owned(), setup: setup.name(), numbers });
        }
    }
    Ok(runs)
}

/// The running brokers of one setup, with their connected clients.
struct Loaded {
    nodes: Box<dyn Monitored>,
    clients: Clients,
    /// The system calls per delivery; NaN if they cannot be counted.
    system_calls: f64,
}

impl Loaded {
    /// Connects each pair's subscriber to the node after its publisher's. Uses MQTT 3.1.1, because
    /// RabbitMQ 3.10 has no MQTT 5.
    fn start(setup: &Setup, shape: Shape) -> anyhow::Result<Self> {
        let (addresses, nodes) = start_nodes(setup)?;
        let mut next = addresses.clone();
        next.rotate_left(1);
        let mut clients = Clients::connect(&addresses, &next, "bench", Version::V311, shape)?;
        clients.run(WARM_UP)?;
        let system_calls = system_calls(&*nodes, &mut clients)?;
        Ok(Self { nodes, clients, system_calls })
    }

    fn take_turn(&mut self) -> anyhow::Result<Numbers> {
        let nodes = &self.nodes;
        let (before, start, cpu) = (nodes.threads()?, Instant::now(), nodes.cpu()?);
        let messages = self.clients.run(TURN)?;
        let (cpu, took) = (nodes.cpu()?.saturating_sub(cpu), start.elapsed());
        let (after, delivered) = (nodes.threads()?, messages.delivered() as f64);
        let acknowledged_ms = |quantile| match messages.answered.is_empty() {
            true => f64::NAN,
            false => messages.answered.value_at_quantile(quantile) as f64 / 1e3,
        };
        Ok(vec![
            ("CPU µs each", cpu.as_secs_f64() * 1e6 / delivered),
            ("wake-ups each", after.wake_ups_since(&before) as f64 / delivered),
            ("messages/s", delivered / took.as_secs_f64()),
            ("p50 ms", ms(&messages, 0.5)),
            ("p99 ms", ms(&messages, 0.99)),
            ("PUBACK p50 ms", acknowledged_ms(0.5)),
            ("PUBACK p99 ms", acknowledged_ms(0.99)),
            ("threads", after.count() as f64),
            ("memory MB", nodes.memory()? as f64 / 1e6),
            ("system calls each", self.system_calls),
        ])
    }
}

/// Starts the brokers of `setup`, and returns them with their MQTT addresses.
fn start_nodes(setup: &Setup) -> anyhow::Result<(Vec<SocketAddr>, Box<dyn Monitored>)> {
    Ok(match setup {
        Setup::Cluster { binary, .. } => {
            let host = Ipv4Addr::LOCALHOST.into();
            let fleet = Fleet::start_with(binary, "bench", 3, host, DEFAULT_WINDOW)?;
            (fleet.mqtt(), Box::new(fleet))
        }
        Setup::Single(recipe) => {
            let broker = Broker::start(recipe)?;
            (vec![broker.address], Box::new(broker))
        }
        Setup::RabbitMq => {
            let rabbits = Rabbits::start()?.context("install the package rabbitmq-server")?;
            (rabbits.mqtt(), Box::new(rabbits))
        }
        _ => bail!("{} cannot run this workload", setup.name()),
    })
}

/// Counts the system calls per delivery in a run of its own, because tracing them costs CPU time.
fn system_calls(nodes: &dyn Monitored, clients: &mut Clients) -> anyhow::Result<f64> {
    let Some(calls) = SystemCalls::start(&nodes.pids()) else { return Ok(f64::NAN) };
    let delivered = clients.run(TURN)?.delivered() as f64;
    Ok(calls.finish().map_or(f64::NAN, |calls| calls as f64 / delivered))
}
