//! The `xrest` benchmark: the latency of `GET /cluster/links` with many links. The request gathers
//! status from every node.

use std::time::{Duration, Instant};

use anyhow::Context;
use hdrhistogram::Histogram;

use crate::fleet::Fleet;
use crate::process::Monitored as _;
use crate::report::Numbers;

const LINKS: usize = 100;
const IDLE: Duration = Duration::from_secs(2);

/// Sends one request at a time, to each node in turn. The links point to a closed port, so they
/// keep reconnecting during the run.
pub(crate) fn run(binary: &str, length: Duration) -> anyhow::Result<Numbers> {
    let fleet = Fleet::start(binary, "bench", 3)?;
    for number in 0..LINKS {
        fleet.dead_link(&format!("remote-{number}"))?;
    }
    for node in 0..3 {
        fleet.list_links(node)?;
    }
    // Measure the CPU that the links use without any requests, to subtract it later.
    let cpu = fleet.cpu()?;
    std::thread::sleep(IDLE);
    let idle = fleet.cpu()?.saturating_sub(cpu).as_secs_f64() / IDLE.as_secs_f64();

    let mut times = Histogram::<u64>::new_with_max(60_000_000, 3)?;
    let (start, cpu) = (Instant::now(), fleet.cpu()?);
    let mut bytes = 0;
    for node in (0..3).cycle() {
        let begun = Instant::now();
        let list = fleet.list_links(node)?;
        let micros = begun.elapsed().as_micros();
        let count = list.as_array().context("a list of links")?.len();
        anyhow::ensure!(count == LINKS, "{count} links of {LINKS}");
        times.record(u64::try_from(micros)?)?;
        bytes = list.to_string().len();
        if start.elapsed() > length {
            break;
        }
    }
    let cpu = fleet.cpu()?.saturating_sub(cpu).as_secs_f64() - idle * start.elapsed().as_secs_f64();
    let ms = |quantile| times.value_at_quantile(quantile) as f64 / 1e3;
    Ok(vec![
        ("p99 ms", ms(0.99)),
        ("p50 ms", ms(0.5)),
        ("longest ms", ms(1.0)),
        ("CPU ms each", cpu * 1e3 / times.len() as f64),
        ("answers", times.len() as f64),
        ("bytes each", bytes as f64),
    ])
}
