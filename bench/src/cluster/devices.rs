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
use crate::report::Numbers;
use crate::scenario::Shape;
use crate::system_calls::SystemCalls;
use crate::wire::Version;

const DEFAULT_WINDOW: &str = "mqtt.max_inflight = 32\n";
/// Long enough for the session homes that the connects have opened to get their copies.
const WARM_UP: Duration = Duration::from_secs(3);
const COUNT_CALLS_FOR: Duration = Duration::from_secs(1);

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

/// Runs `shape` once with fresh processes. Uses MQTT 3.1.1, because RabbitMQ 3.10 has no MQTT 5.
pub(crate) fn run(shape: Shape, setup: &Setup, length: Duration) -> anyhow::Result<Numbers> {
    match setup {
        Setup::Cluster { binary, .. } => {
            let host = Ipv4Addr::LOCALHOST.into();
            let fleet = Fleet::start_with(binary, "bench", 3, host, DEFAULT_WINDOW)?;
            measure(&fleet, &fleet.mqtt(), shape, length)
        }
        Setup::Single(recipe) => {
            let broker = Broker::start(recipe)?;
            measure(&broker, &[broker.address], shape, length)
        }
        Setup::RabbitMq => {
            let rabbits = Rabbits::start()?.context("install the package rabbitmq-server")?;
            measure(&rabbits, &rabbits.mqtt(), shape, length)
        }
        _ => bail!("{} cannot run this workload", setup.name()),
    }
}

/// Connects each pair's subscriber to the node after its publisher's, and measures all nodes.
fn measure(
    nodes: &dyn Monitored,
    addresses: &[SocketAddr],
    shape: Shape,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let mut next = addresses.to_vec();
    next.rotate_left(1);
    let mut clients = Clients::connect(addresses, &next, "bench", Version::V311, shape)?;
    clients.run(WARM_UP)?;
    let (before, start, cpu) = (nodes.threads()?, Instant::now(), nodes.cpu()?);
    let messages = clients.run(length)?;
    let (cpu, took, after) = (nodes.cpu()?.saturating_sub(cpu), start.elapsed(), nodes.threads()?);
    let delivered = messages.delivered() as f64;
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
        ("system calls each", system_calls(nodes, &mut clients)?),
    ])
}

/// The system calls per delivery in a further run; NaN if they cannot be counted.
fn system_calls(nodes: &dyn Monitored, clients: &mut Clients) -> anyhow::Result<f64> {
    let Some(calls) = SystemCalls::start(&nodes.pids()) else { return Ok(f64::NAN) };
    let delivered = clients.run(COUNT_CALLS_FOR)?.delivered() as f64;
    Ok(calls.finish().map_or(f64::NAN, |calls| calls as f64 / delivered))
}
