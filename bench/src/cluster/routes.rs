//! The `xroute` workload: how fast many routes reach all nodes, and how fast a node that joins
//! later catches up.

use std::time::{Duration, Instant};

use super::names;
use crate::event_loop::Net;
use crate::fleet::Fleet;
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::scenario::Subscribing;
use crate::wire::Version;

const CLIENTS: usize = 100;
/// Timeout for routes to reach all nodes, long enough for a million routes on a busy machine.
const LIMIT: Duration = Duration::from_secs(600);

pub(super) fn run(binary: &str, count: usize, version: Version) -> anyhow::Result<Numbers> {
    let mut fleet = Fleet::start(binary, "bench", 3)?;
    let mut net = Net::new()?;
    net.connect(&fleet.mqtt(), version, &names("s", CLIENTS), 90, false)?;
    let each = count / CLIENTS;
    let filters = |client| (0..each).map(|i| format!("bench/{client}/{i}/+")).collect();
    let filters = (0..CLIENTS).map(filters).collect();
    let nodes = fleet.mqtt().len();
    let (start, cpu, before) = (Instant::now(), fleet.cpu()?, fleet.memory()?);
    net.run(&mut Subscribing::new(version, 0, filters, 0), LIMIT)?;
    let all = each * CLIENTS;
    fleet.wait_for_routes(all, LIMIT)?;
    let (took, cpu) = (start.elapsed(), fleet.cpu()?.saturating_sub(cpu));
    // Compute the memory growth per route and node. It includes the subscriptions behind the
    // routes.
    let memory = fleet.memory()?.saturating_sub(before) as f64 / (all * nodes) as f64;
    let joining = Instant::now();
    fleet.grow(binary)?;
    fleet.wait_for_routes(all, LIMIT)?;
    let joining = joining.elapsed();
    // The new node has no clients, so its memory above an idle node's is due to routes alone.
    let idle = before / nodes as u64;
    let of_route = fleet.memory_of(nodes)?.saturating_sub(idle) as f64 / all as f64;
    Ok(vec![
        ("wall s", took.as_secs_f64()),
        ("join s", joining.as_secs_f64()),
        ("bytes of a route", of_route),
        ("bytes with the subscriptions of the node's clients", memory),
        ("CPU µs each, all nodes", cpu.as_secs_f64() * 1e6 / all as f64),
    ])
}
