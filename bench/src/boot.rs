//! The `lboot` benchmark: measures the initial route sync over a new link, from a cluster that
//! already has its subscribers.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::event_loop::Net;
use crate::fleet::eventually;
use crate::pair::fleets;
use crate::process::Monitored;
use crate::report::Numbers;
use crate::scenario::Subscribing;
use crate::wire::Version;

const CLIENTS: usize = 100;
/// Timeout for subscribing and for the route sync, long enough for a million routes on a busy
/// machine.
const LIMIT: Duration = Duration::from_secs(600);

pub(crate) fn run(binary: &str, routes: usize, version: Version) -> anyhow::Result<Numbers> {
    let (a, b) = fleets(binary, 1)?;
    let mut net = Net::new()?;
    let names: Vec<String> = (0..CLIENTS).map(|i| format!("bench-{i}")).collect();
    net.connect(&b.mqtt(), version, &names, 90, false)?;
    let each = routes / CLIENTS;
    let filters = |client| (0..each).map(|i| format!("bench/{client}/{i}/+")).collect();
    let filters = (0..CLIENTS).map(filters).collect();
    net.run(&mut Subscribing::new(version, 0, filters, 0), LIMIT)?;
    a.link(b.name, &b.mqtt(), &[])?;
    // Wait until `b` is idle, so that creating its own routes is not part of the measurement.
    let (mut before, mut quiet) = (b.cpu()?, Instant::now());
    while quiet.elapsed() < Duration::from_secs(1) {
        std::thread::sleep(Duration::from_millis(100));
        let now = b.cpu()?;
        if now.saturating_sub(before) > Duration::from_millis(20) {
            quiet = Instant::now();
        }
        before = now;
    }
    let (start, cpu_a, cpu_b) = (Instant::now(), a.cpu()?, b.cpu()?);
    let memory = a.memory()?;
    b.link(a.name, &a.mqtt(), &["bench/#"])?;
    let all = (each * CLIENTS) as u64;
    eventually(LIMIT, || {
        let metrics = a.link_metrics(b.name)?;
        let learnt = metrics["routers"].as_u64().context("routers")?;
        anyhow::ensure!(learnt == all, "{learnt} of {all} routes are known");
        Ok(())
    })?;
    let wall = start.elapsed();
    let micros = |time: Duration| time.as_secs_f64() * 1e6 / all as f64;
    Ok(vec![
        ("wall s", wall.as_secs_f64()),
        ("receiver µs each", micros(a.cpu()?.saturating_sub(cpu_a))),
        ("sender µs each", micros(b.cpu()?.saturating_sub(cpu_b))),
        ("receiver bytes each", a.memory()?.saturating_sub(memory) as f64 / all as f64),
    ])
}
