//! The xconn workload: measures how fast clients with clean sessions connect to three nodes.

use std::time::Instant;

use super::names;
use crate::event_loop::Net;
use crate::fleet::Fleet;
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::Version;

const CLIENTS: usize = 10_000;

pub(super) fn run(binary: &str, version: Version) -> anyhow::Result<Numbers> {
    let fleet = Fleet::start(binary, "bench", 3)?;
    let (mut net, names) = (Net::new()?, names("c", CLIENTS));
    let (memory, cpu, start) = (fleet.memory()?, fleet.cpu()?, Instant::now());
    net.connect(&fleet.mqtt(), version, &names, 90, false)?;
    let (took, cpu) = (start.elapsed(), fleet.cpu()?.saturating_sub(cpu));
    let count = CLIENTS as f64;
    Ok(vec![
        ("CPU µs each", cpu.as_secs_f64() * 1e6 / count),
        ("connects/s", count / took.as_secs_f64()),
        ("bytes each", fleet.memory()?.saturating_sub(memory) as f64 / count),
    ])
}
