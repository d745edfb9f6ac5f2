//! What real devices do besides plain messages: they retain their readings, wake up briefly, and
//! log in with passwords. `day` combines these.

mod day;
mod single_node;

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::builder::RangedU64ValueParser;
use spanmq_test_client::Client;

use crate::broker::Recipe;
use crate::clients::{Clients, FILTER};
use crate::pair::{Pair, Setup};
use crate::process::Monitored;
use crate::report::Numbers;
use crate::scenario::Shape;
use crate::system_calls::SystemCalls;
use crate::wire::Version;

/// Workload names and descriptions, as shown by `bench list` and in the report.
pub(crate) const WORKLOADS: &[(&str, &str)] = &[
    ("xreadings", "200 retained QoS 0 readings a second on 2,000 topics, on three nodes"),
    ("xvisits", "50 clients a second connect to three nodes, publish at QoS 1 and leave"),
    ("retupdate", "bytes written for small retained updates beside 100 MB; see --updates"),
    ("relogin", "logins after a restart, with SHA-256 configured and users made over REST"),
    ("lsingle", "200 single QoS 1 messages a second over a link, with three nodes on each side"),
    ("lday", "a fleet with TLS, passwords, wills, state, commands and a link; see --devices"),
];

const WARM_UP: Duration = Duration::from_secs(2);
const MESSAGES_PER_SECOND: f64 = 200.0;
const VISIT_EVERY: Duration = Duration::from_millis(20);
const PAYLOAD_BYTES: usize = 100;

/// Command-line options of [`WORKLOADS`].
#[derive(Debug, Clone, clap::Parser)]
#[group(id = "habits")]
pub(crate) struct Options {
    /// The fleet sizes of lday; each gets its own run. The generator opens at most 20,000 files.
    #[arg(long, value_delimiter = ',', default_values_t = [2_000, 19_000], value_parser = count(19_900))]
    devices: Vec<usize>,
    /// The number of updates in retupdate.
    #[arg(long, default_value_t = 21_000, value_parser = count(100_000_000))]
    updates: usize,
}

fn count(max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=max)
}

pub(crate) fn contains(workload: &str) -> bool {
    WORKLOADS.iter().any(|(name, _)| *name == workload)
}

/// The setups of `workload`: the binary under test, something to compare it with, and the baseline.
pub(crate) fn setups(
    workload: &str,
    binary: &str,
    baseline: Option<&str>,
    mosquitto: Option<&Recipe>,
) -> Vec<Setup> {
    let spanmq = |binary: &str, is_baseline| {
        let binary = binary.to_owned();
        match workload {
            "xreadings" | "xvisits" => Setup::Cluster { binary, is_baseline },
            "retupdate" | "relogin" => Setup::Node { binary, is_baseline },
            _ => Setup::Linked { binary, nodes: 3, is_baseline },
        }
    };
    let other = match workload {
        "xreadings" | "xvisits" | "relogin" => mosquitto.cloned().map(Setup::Single),
        "lsingle" => Some(Setup::Cluster { binary: binary.to_owned(), is_baseline: false }),
        _ => None,
    };
    [Some(spanmq(binary, false)), other, baseline.map(|it| spanmq(it, true))]
        .into_iter()
        .flatten()
        .collect()
}

/// Runs `workload` once with fresh processes, and returns the name and the figures of each step.
pub(crate) fn run(
    workload: &str,
    setup: &Setup,
    version: Version,
    length: Duration,
    options: &Options,
) -> anyhow::Result<Vec<(String, Numbers)>> {
    let numbers = match (workload, setup) {
        ("xreadings", _) => readings(setup, version, length)?,
        ("xvisits", _) => visits(setup, version, length)?,
        ("lsingle", _) => {
            let pair = Pair::start(setup, FILTER, false)?;
            messages(&pair, "bench", paced(1), version, length)?
        }
        ("retupdate", Setup::Node { binary, .. }) => single_node::updates(binary, options.updates)?,
        ("relogin", Setup::Node { binary, .. }) => single_node::logins(binary)?,
        ("relogin", Setup::Single(recipe)) => single_node::mosquitto_logins(recipe)?,
        ("lday", Setup::Linked { binary, .. }) => {
            let step = |count: &usize| {
                anyhow::Ok((format!("lday {count}"), day::run(binary, *count, version, length)?))
            };
            return options.devices.iter().map(step).collect();
        }
        _ => bail!("{} cannot run this workload", setup.name()),
    };
    Ok(vec![(workload.to_owned(), numbers)])
}

/// The cost of one operation of `load`, which runs for the given time and returns the number of its
/// operations. The syncs are counted in a run of their own, because tracing costs CPU time.
fn cost(
    nodes: &dyn Monitored,
    length: Duration,
    mut load: impl FnMut(Duration) -> anyhow::Result<u64>,
) -> anyhow::Result<Numbers> {
    load(WARM_UP)?;
    let (threads, written, cpu) = (nodes.threads()?, nodes.written()?, nodes.cpu()?);
    let start = Instant::now();
    let count = load(length)? as f64;
    let mut numbers = vec![
        ("CPU µs each", nodes.cpu()?.saturating_sub(cpu).as_secs_f64() * 1e6 / count),
        ("per second", count / start.elapsed().as_secs_f64()),
        ("wake-ups each", nodes.threads()?.wake_ups_since(&threads) as f64 / count),
        ("bytes written each", (nodes.written()? - written) as f64 / count),
    ];
    let mut syncs = f64::NAN;
    if let Some(calls) = SystemCalls::syncs(&nodes.pids()) {
        let count = load(length)? as f64;
        syncs = calls.finish().map_or(f64::NAN, |calls| calls as f64 / count);
    }
    numbers.push(("syncs each", syncs));
    Ok(numbers)
}

/// 20 pairs whose messages travel one at a time.
fn paced(qos: u8) -> Shape {
    Shape { rate: Some(MESSAGES_PER_SECOND), ..Shape::pairs(20, qos, PAYLOAD_BYTES, 1, 1) }
}

fn messages(
    pair: &Pair,
    prefix: &str,
    shape: Shape,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let mut clients = Clients::connect(&pair.from, &pair.to, prefix, version, shape)?;
    cost(pair, length, |length| Ok(clients.run(length)?.delivered()))
}

/// The cost of a retained reading, and that of the same message without the flag.
fn readings(setup: &Setup, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    let pair = Pair::start(setup, FILTER, false)?;
    let shape = Shape { subtopics: (0..100).map(|it| it.to_string()).collect(), ..paced(0) };
    let plain = messages(&pair, "plain", shape.clone(), version, length)?[0].1;
    let mut numbers = messages(&pair, "bench", Shape { retain: true, ..shape }, version, length)?;
    let times = numbers[0].1 / plain;
    numbers.extend([("plain, CPU µs each", plain), ("× plain", times)]);
    Ok(numbers)
}

/// Clients with clean sessions and without a will visit the nodes in turn, one after the other.
fn visits(setup: &Setup, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    let pair = Pair::start(setup, FILTER, false)?;
    let mut visitors = pair.from.iter().cycle().zip(0_u64..);
    cost(&pair, length, |length| {
        let (start, mut count) = (Instant::now(), 0_u32);
        while start.elapsed() < length {
            let (address, number) = visitors.next().context("there is no node")?;
            let connect = version.connect(&format!("bench-{number}"));
            let (mut client, _) = Client::connect(address.port(), &connect)?;
            let code = client.publish(&format!("bench/{number}"), &[b'x'; PAYLOAD_BYTES], 1)?;
            ensure!(code < 0x80, "a message was refused with {code:#04x}");
            client.disconnect()?;
            count += 1;
            std::thread::sleep((VISIT_EVERY * count).saturating_sub(start.elapsed()));
        }
        Ok(count.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_is_the_last_setup_of_every_device_workload() {
        for (workload, _) in WORKLOADS {
            let setups = setups(workload, "new", Some("old"), Some(&Recipe::mosquitto()));
            let is_old = |setup: &Setup| format!("{setup:?}").contains("\"old\"");
            assert_eq!(setups.iter().position(is_old), Some(setups.len() - 1), "{workload}");
        }
    }
}
