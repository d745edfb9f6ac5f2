//! xgrow: a steady load while nodes join and one dies.

use std::time::{Duration, Instant};

use super::{Trial, VICTIM, per_node, step};
use crate::cluster::mesh::{Mesh, Pace};
use crate::fleet::{Fleet, max, mean};
use crate::report::Numbers;

/// The measurement starts at the latest this long after a join or a death.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

pub(super) fn run(trial: &Trial<'_>) -> anyhow::Result<Vec<(String, Numbers)>> {
    let (first, all) = (trial.options.first_nodes, trial.options.all_nodes);
    anyhow::ensure!(first < all, "--all-nodes must be greater than --first-nodes");
    let mut fleet = trial.start(first, "")?;
    let mut mesh = Mesh::connect(&fleet, trial.version, trial.options.clients, true)?;
    mesh.set_pace(Pace::Fixed);
    let started = step("xgrow 1: start", phase(trial, &fleet, &mut mesh)?);

    mesh.set_pace(Pace::Fixed);
    mesh.during(|| (first..all).try_for_each(|_| fleet.grow(trial.binary)))??;
    mesh.spread(fleet.mqtt());
    let joined = step("xgrow 2: join", phase(trial, &fleet, &mut mesh)?);

    mesh.set_pace(Pace::Fixed);
    mesh.avoid(fleet.mqtt()[VICTIM]);
    // Let the load start again, so that messages are under way when the node dies.
    mesh.during(|| {
        std::thread::sleep(Duration::from_secs(1));
        fleet.kill(VICTIM);
    })?;
    let died = step("xgrow 3: death", phase(trial, &fleet, &mut mesh)?);
    Ok(vec![started, joined, died])
}

/// Waits for the load to settle after the event that has just happened, and measures it.
fn phase(trial: &Trial<'_>, fleet: &Fleet, mesh: &mut Mesh) -> anyhow::Result<Numbers> {
    let event = Instant::now();
    let times = mesh.during(|| fleet.settle(event, trial.quiet(), SETTLE_LIMIT))?;
    let usage = mesh.measure(fleet, trial.length)?;
    let sessions = mesh.during(|| fleet.sessions_per_node())??;
    let faults = mesh.finish_phase()?;
    let mut numbers = vec![
        ("CPU µs each", usage.cpu_us_each),
        ("messages/s", usage.per_second),
        ("busiest CPU / mean", max(&usage.cpu) / mean(&usage.cpu)),
        ("most sessions / mean", max(&sessions) / mean(&sessions)),
        ("balanced s", times.balanced),
        ("settled s", times.settled),
        ("most reconnects", faults.most_reconnects),
        ("lost", faults.lost),
        ("unacknowledged", faults.unacknowledged),
    ];
    numbers.extend(per_node(fleet, &sessions));
    Ok(numbers)
}
