//! xvia: relayed clients, which are connected to a different node than the one that holds their
//! session.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::names;
use crate::clients::Clients;
use crate::event_loop::Net;
use crate::fleet::Fleet;
use crate::process::Monitored;
use crate::report::Numbers;
use crate::scenario::Shape;
use crate::wire::Version;
use crate::workload::shape;

const CLIENTS: usize = 10_000;

pub(super) fn run(binary: &str, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    let fleet = Fleet::start(binary, "bench", 3)?;
    let publish = fleet.mqtt();
    let rotated = |places| {
        let mut servers = publish.clone();
        servers.rotate_left(places);
        servers
    };
    let (homes, others) = (rotated(1), rotated(2));
    // Returns the CPU time per message in µs, and the p99 PUBACK latency in ms.
    let each = |subscribe: &[SocketAddr]| -> anyhow::Result<(f64, f64)> {
        let shape = Shape { keep: true, ..shape("q1").context("q1 has a shape")? };
        let mut clients = Clients::connect(&publish, subscribe, "bench", version, shape)?;
        clients.run(Duration::from_secs(1))?;
        let cpu = fleet.cpu()?;
        let messages = clients.run(length)?;
        let cpu = fleet.cpu()?.saturating_sub(cpu).as_secs_f64() * 1e6;
        let answered = messages.answered.value_at_quantile(0.99) as f64 / 1e3;
        Ok((cpu / messages.delivered() as f64, answered))
    };
    // Measure with the subscribers on their sessions' nodes, then on other nodes. Those relay them,
    // because a session stays on the node that its client first connected to.
    let ((at_home, answered), (relayed, _)) = (each(&homes)?, each(&others)?);
    let connects = |servers: &[SocketAddr]| -> anyhow::Result<f64> {
        let (mut net, begun) = (Net::new()?, Instant::now());
        net.connect(servers, version, &names("c", CLIENTS), 90, true)?;
        Ok(begun.elapsed().as_secs_f64())
    };
    connects(&homes)?;
    let (back, elsewhere) = (connects(&homes)?, connects(&others)?);
    Ok(vec![
        ("CPU µs each", relayed),
        ("at home", at_home),
        ("of it", relayed / at_home),
        ("PUBACK p99 ms", answered),
        ("10,000 come back s", elsewhere),
        ("at home s", back),
    ])
}
