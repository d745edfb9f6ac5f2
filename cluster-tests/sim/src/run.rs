//! Plays the plan of one seed in this process, whose clock and random numbers it takes over.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use rand_next::SeedableRng as _;
use serde::{Deserialize, Serialize};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::clients::PUBLISHERS;
use crate::cluster::Cluster;
use crate::machines;
use crate::plan::Plan;

/// The simulated clocks start at zero, which the nodes would take for "never".
const CLOCK_OFFSET: Duration = Duration::from_secs(1_800_000_000);
/// How long the subscribers read on after the last message, so that they get any duplicates.
const DUPLICATES_TIME: Duration = Duration::from_secs(2);
/// The main thread, and the one that runs the simulation.
const THREADS: usize = 2;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Seeds {
    /// Draws the settings and the faults.
    pub(crate) plan: u64,
    /// Draws everything else: latencies, the clients' behaviour, and the nodes' random numbers.
    pub(crate) timing: u64,
}

/// The result of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    /// A hash of everything that the clients saw, and when.
    pub(crate) trace: String,
    pub(crate) simulated_s: u64,
    pub(crate) acknowledged: usize,
    /// How often a home got a new primary, or its primary started again.
    pub(crate) epochs: u64,
    pub(crate) problem: Option<String>,
}

pub(crate) fn play(Seeds { plan, timing: seed }: Seeds, folder: &Path, log: File) -> Outcome {
    mad_turmoil::rand::set_rng(rand_next::rngs::StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    spanmq_clock::follow_system_time();
    spanmq_clock::sleep(CLOCK_OFFSET);
    machines::install();
    start_log(log);
    let (plan, mut outcome) = (Plan::of_seed(plan), Outcome { seed, ..Outcome::default() });
    tracing::info!("seed {seed}: {plan}");
    let played = Cluster::start(seed, &plan, folder).and_then(|mut cluster| {
        let played = play_plan(&mut cluster, &plan, &mut outcome);
        let mut history = cluster.clients.history.take();
        // This differs if any node has drawn more or fewer random numbers.
        history.note(rand::random::<u64>());
        outcome.trace = format!("{:016x}", history.trace());
        outcome.simulated_s = cluster.sim.elapsed().as_secs();
        outcome.acknowledged = history.all_acknowledged().count();
        // Skip the destructors of the nodes, which need a host to run on.
        std::mem::forget(cluster);
        played?;
        history.problem(plan.copies > 1).map_or(Ok(()), |problem| Err(anyhow!(problem)))
    });
    outcome.problem = played.err().map(|error| format!("{error:#}"));
    outcome
}

fn play_plan(cluster: &mut Cluster, plan: &Plan, outcome: &mut Outcome) -> anyhow::Result<()> {
    let clients = cluster.clients.clone();
    clients.are_publishing.set(true);
    cluster.run_for(Duration::from_secs(1))?;
    plan.rounds.iter().try_for_each(|round| cluster.play(round))?;
    clients.are_draining.set(true);
    cluster.until_healthy()?;

    let acknowledged = |publisher| {
        clients.history.borrow().all_acknowledged().filter(|id| id.0 == publisher).count()
    };
    let waiting = (0..).zip(PUBLISHERS).filter(|(_, (qos, _))| *qos > 0);
    let before = Vec::from_iter(waiting.map(|(publisher, _)| (publisher, acknowledged(publisher))));
    let all_publish = |_: &mut _| Ok(before.iter().all(|(it, count)| acknowledged(*it) > *count));
    cluster.run_until("a publisher gets no acknowledgement", all_publish)?;
    clients.are_publishing.set(false);
    let epochs = cluster
        .ask(0, async |node| node.raft.state().cluster().homes().map(|home| home.epoch - 1).sum());
    outcome.epochs = epochs?.unwrap_or(0);
    cluster.run_for(DUPLICATES_TIME)?;
    // Ignore the timeout: the history then names the lost messages.
    let _ = cluster.run_until("", |_| Ok(clients.history.borrow().missing().is_none()));

    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let names =
        Vec::from_iter(threads.flat_map(|it| std::fs::read_to_string(it.path().join("comm"))));
    ensure!(
        names.len() <= THREADS,
        "a node has started a thread, so the run is not repeatable: {names:?}"
    );
    Ok(())
}

/// Logs with the simulated time and the machine. The level is fixed, because it changes the run.
fn start_log(file: File) {
    let prefix: fn(&mut Writer<'_>) -> std::fmt::Result = |out| {
        let Some(time) = turmoil::sim_elapsed() else { return Ok(()) };
        let machine = machines::current().map_or("--".to_owned(), machines::name);
        write!(out, "{:8.3} {machine}", time.as_secs_f64())
    };
    let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_target(false);
    let targets =
        Targets::new().with_target("spanmq", Level::INFO).with_target("spanmq_sim", Level::DEBUG);
    let lines = lines.with_timer(prefix).with_writer(Arc::new(file));
    tracing_subscriber::registry().with(lines).with(targets).init();
}
