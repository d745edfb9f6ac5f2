//! Plays the plan of one seed in this process, whose clock and random numbers it takes over.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use rand::SeedableRng as _;
use serde::{Deserialize, Serialize};

use crate::clients::{PUBLISHERS, device};
use crate::history::micros;
use crate::plan::{Cluster, Link, LinkKind, Plan};
use crate::world::World;
use crate::{log, machines};

/// The simulated clocks start at zero, which the nodes would take for "never".
const CLOCK_OFFSET: Duration = Duration::from_secs(1_800_000_000);
/// How long the clients work before the first fault, and how long they read on after the last message.
const CALM_TIME: Duration = Duration::from_secs(3);
/// The main thread, and the one that runs the simulation.
const THREADS: usize = 2;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Seeds {
    /// Draws the settings and the faults.
    pub(crate) plan: u64,
    /// Draws everything else: latencies, the clients' behaviour, and the nodes' random numbers.
    pub(crate) timing: u64,
    /// Replaces the kind of link that the plan draws.
    pub(crate) link: Option<LinkKind>,
}

/// The result of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    /// A hash of everything that the clients saw, and when.
    pub(crate) trace: String,
    /// The kind of link, as `--link` names it.
    pub(crate) link: String,
    pub(crate) simulated_s: u64,
    pub(crate) acknowledged: usize,
    /// How often a home got a new primary, or its primary started again.
    pub(crate) epochs: u64,
    pub(crate) problem: Option<String>,
}

pub(crate) fn play(
    Seeds { plan, timing: seed, link }: Seeds,
    folder: &Path,
    file: File,
) -> Outcome {
    mad_turmoil::rand::set_rng(rand::rngs::StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    spanmq_clock::sleep(CLOCK_OFFSET);
    machines::install();
    log::start(file);
    let plan = Plan::of_seed(plan, link);
    let kind = |it: Link| it.logins_from.map_or(it.kind, |_| LinkKind::Regions);
    let link = plan.link.map_or(LinkKind::None, kind).name();
    let mut outcome = Outcome { seed, link, ..Outcome::default() };
    tracing::info!("seed {seed}: {plan}");
    let played = World::start(seed, plan, folder).and_then(|mut world| {
        let played = warm_up(&mut world).and_then(|()| play_plan(&mut world, &mut outcome));
        world.log_links();
        let broken = world.broken();
        let mut history = world.clients.history.take();
        // This differs if any node has drawn more or fewer random numbers.
        history.note(rand::random::<u64>());
        outcome.trace = format!("{:016x}", history.trace());
        outcome.simulated_s = world.sim.elapsed().as_secs();
        outcome.acknowledged = history.all_acknowledged().count();
        // Skip the destructors of the nodes, which need a host to run on.
        std::mem::forget(world);
        broken.map_or(played, |problem| Err(anyhow!(problem)))
    });
    outcome.problem = played.and_then(|()| check_threads()).err().map(|error| format!("{error:#}"));
    outcome
}

/// Runs until messages cross all links, and then switches the devices on.
fn warm_up(world: &mut World) -> anyhow::Result<()> {
    world.clients.are_publishing.set(true);
    world.run_until("messages do not reach all subscribers", |it| Ok(it.is_linked()))?;
    if world.emqx.is_some() && world.plan.link.is_some_and(|link| link.syncs_retained) {
        let topic = device::status_topic(1);
        let has_it = |node: &spanmq::SimulatedNode| node.retained().iter().any(|it| it.0 == topic);
        let is_copied = |it: &mut World| Ok(it.nodes[0].peek(has_it) == Some(true));
        world.run_until("the retained value of EMQX is not copied", is_copied)?;
    }
    world.until_regions_answer()?;
    world.clients.history.borrow_mut().linked_us = micros(world.sim.elapsed());
    world.clients.have_devices.set(true);
    match world.plan.regions().is_empty() {
        true => world.run_for(CALM_TIME),
        false => world.play_healthy_regions(),
    }
}

fn play_plan(world: &mut World, outcome: &mut Outcome) -> anyhow::Result<()> {
    let (clients, plan) = (world.clients.clone(), world.plan.clone());
    plan.lone_fault.into_iter().try_for_each(|fault| world.play_alone(fault))?;
    plan.rounds.iter().try_for_each(|round| world.play(round))?;
    clients.are_draining.set(true);
    world.until_healthy()?;

    let acknowledged = |publisher| {
        clients.history.borrow().all_acknowledged().filter(|id| id.0 == publisher).count()
    };
    let is_waiting = |cluster: Cluster, qos| qos > 0 && !plan.machines(cluster).is_empty();
    let waiting = (0..).zip(PUBLISHERS).filter(|(_, (cluster, qos, _))| is_waiting(*cluster, *qos));
    let before = Vec::from_iter(waiting.map(|(publisher, _)| (publisher, acknowledged(publisher))));
    let all_publish = |_: &mut _| Ok(before.iter().all(|(it, count)| acknowledged(*it) > *count));
    world.run_until("a publisher gets no acknowledgement", all_publish)?;
    clients.are_publishing.set(false);
    let epochs =
        world.ask(0, async |node| node.raft.state().cluster().homes().map(|it| it.epoch - 1).sum());
    outcome.epochs = epochs?.unwrap_or(0);
    world.run_until_none("it does not settle", |it| Ok(it.unfinished()))?;
    // Duplicates and late values could still come.
    world.run_for(CALM_TIME)?;
    world.run_until_none("it does not stay settled", |it| Ok(it.unfinished()))
}

fn check_threads() -> anyhow::Result<()> {
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let names =
        Vec::from_iter(threads.flat_map(|it| std::fs::read_to_string(it.path().join("comm"))));
    ensure!(
        names.len() <= THREADS,
        "a node has started a thread, so the run is not repeatable: {names:?}"
    );
    Ok(())
}
