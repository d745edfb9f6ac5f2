//! One chaos run: start the clusters and the load, inject the faults, wait for recovery, drain the
//! queues, and check the history.

use std::fs;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::arena::Arena;
use super::check::{self, Findings};
use super::clock;
use super::grid::Grid;
use super::history::{self, Op};
use super::plan::{Plan, Workload};
use super::workload::{Worker, workers};
use super::{nemesis, observer, report};

/// Timeout for each recovery wait. The limits that P12 checks are shorter.
const RECOVERY_LIMIT: Duration = Duration::from_secs(45);
/// Timeout for all workloads to subscribe, and for the first messages to cross the link.
const SUBSCRIBED_LIMIT: Duration = Duration::from_secs(30);
/// The queues count as drained after this long without a delivery.
const QUIET: Duration = Duration::from_millis(2_500);
const DRAIN_LIMIT: Duration = Duration::from_secs(25);

/// The result of a run, and the folder that holds its files.
pub struct Done {
    pub plan: Plan,
    pub findings: Findings,
    pub dir: PathBuf,
    pub took: Duration,
}

/// Runs a plan and writes all output to `dir`, which is emptied first.
///
/// # Errors
/// If the clusters do not start or files cannot be written. A violated guarantee is not an error.
pub fn run(mut plan: Plan, dir: &Path, progress: &(dyn Fn(&str) + Sync)) -> anyhow::Result<Done> {
    let begun = Instant::now();
    if dir.exists() {
        fs::remove_dir_all(dir).with_context(|| format!("cannot delete {}", dir.display()))?;
    }
    fs::create_dir_all(dir)?;
    plan.slowness = plan.slowness.max(slowness());
    if plan.sets_clocks() && clock::library().is_none() {
        plan.skip_clock_faults("libfaketime is not installed (`apt-get install libfaketime`)");
        plan.left_out.iter().for_each(|text| progress(&format!("left out: {text}")));
    }
    fs::write(dir.join("plan.json"), serde_json::to_vec_pretty(&plan)?)?;
    progress(&format!("starting the clusters; time limits are scaled by {:.1}", plan.slowness));
    let grid = Grid::start(&plan, &dir.join("nodes"))?;
    let arena = Arena::new(plan, grid);
    let performed = perform(&arena, progress);
    // Write the history even if the run failed.
    let history = arena.recorder.history();
    history::write(&history, BufWriter::new(fs::File::create(dir.join("history.jsonl"))?))?;
    performed?;
    let plan = arena.plan.clone();
    drop(arena);
    let findings = check::all(&history, &plan);
    let done = Done { plan, findings, dir: dir.to_owned(), took: begun.elapsed() };
    report::write(&done, &history)?;
    Ok(done)
}

fn perform(arena: &Arena, progress: &(dyn Fn(&str) + Sync)) -> anyhow::Result<()> {
    thread::scope(|scope| {
        scope.spawn(|| observer::sample(arena));
        under_load(arena, || phases(arena, progress))
    })
}

/// Starts all workload clients, runs `phases`, and then stops the clients.
pub(super) fn under_load(
    arena: &Arena,
    phases: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    thread::scope(|scope| {
        let (publishers, others): (Vec<_>, Vec<_>) =
            workers(arena).into_iter().partition(Worker::publishes);
        let subscribers =
            others.iter().filter(|worker| matches!(worker, Worker::Subscriber(_))).count();
        for worker in others {
            scope.spawn(move || worker.run(arena));
        }
        let load = || -> anyhow::Result<()> {
            subscribed(arena, subscribers)?;
            for worker in publishers {
                scope.spawn(move || worker.run(arena));
            }
            phases()
        };
        let result = load();
        arena.set_healed();
        arena.set_drain();
        arena.set_done();
        result
    })
}

fn phases(arena: &Arena, progress: &(dyn Fn(&str) + Sync)) -> anyhow::Result<()> {
    if arena.plan.workloads.contains(&Workload::Link) && arena.plan.remote_nodes > 0 {
        crossed(arena, 0, || observer::links_run(arena))?;
    }
    progress("load");
    arena.recorder.phase("load");
    observer::health(arena);
    thread::sleep(Duration::from_millis(arena.plan.warm_ms));
    arena.recorder.phase("faults");
    let faults = Instant::now();
    nemesis::run(arena, progress);
    let least = Duration::from_millis(arena.plan.faults_ms);
    thread::sleep(least.saturating_sub(faults.elapsed()));
    progress("faults ended; waiting for recovery");
    arena.set_healed();
    arena.recorder.phase("heal");
    let heal = Instant::now();
    observer::recovery(arena, RECOVERY_LIMIT);
    let after = Duration::from_millis(arena.plan.after_ms);
    thread::sleep(after.saturating_sub(heal.elapsed()));
    arena.recorder.phase("drain");
    arena.set_drain();
    progress("draining");
    drained(arena);
    observer::record_final_state(arena);
    observer::health(arena);
    arena.recorder.phase("done");
    Ok(())
}

/// Waits until all subscribers of the plan have received a SUBACK.
fn subscribed(arena: &Arena, subscribers: usize) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let history = arena.recorder.history();
        let mut names: Vec<&str> = history
            .iter()
            .filter(|e| e.op == Op::Subscribe && e.kind == history::Kind::Ok)
            .filter(|e| !e.proc.starts_with("routes-"))
            .map(|e| e.proc.as_str())
            .collect();
        names.sort_unstable();
        names.dedup();
        if names.len() >= subscribers {
            return Ok(());
        }
        anyhow::ensure!(
            begun.elapsed() < SUBSCRIBED_LIMIT,
            "only {} of {subscribers} subscribers had a SUBACK within {SUBSCRIBED_LIMIT:?}",
            names.len()
        );
        thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until messages have crossed the link in both directions, ignoring the first `skip` events.
/// From then on, delivery over the link is checked.
pub(super) fn crossed(
    arena: &Arena,
    skip: usize,
    links_run: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let history = arena.recorder.history();
        let delivered = |to: &str, from: &str| {
            history.iter().skip(skip).any(|e| {
                e.op == Op::Deliver
                    && e.proc == to
                    && e.value["p"].as_str().is_some_and(|p| p.starts_with(from))
            })
        };
        if delivered("link-a-s0", "link-b-") && delivered("link-b-s0", "link-a-") && links_run() {
            return Ok(());
        }
        anyhow::ensure!(
            begun.elapsed() < SUBSCRIBED_LIMIT,
            "no messages crossed the link both ways within {SUBSCRIBED_LIMIT:?}"
        );
        thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until no message has been delivered for `QUIET`, or `DRAIN_LIMIT` has passed.
pub(super) fn drained(arena: &Arena) {
    let begun = Instant::now();
    let (mut seen, mut quiet_since) = (0, Instant::now());
    while begun.elapsed() < DRAIN_LIMIT && quiet_since.elapsed() < QUIET {
        let (new, all) = arena.recorder.count(Op::Deliver, seen);
        seen = all;
        if new > 0 {
            quiet_since = Instant::now();
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Measures the machine's slowness factor, from 1 to 6: the time that a fixed computation takes
/// now, relative to the idle machine on which the limits of P12 were set.
pub(super) fn slowness() -> f64 {
    const USUAL: Duration = Duration::from_millis(60);
    let begun = Instant::now();
    let workers: Vec<_> = (0..2_u64).map(|seed| thread::spawn(move || spin(seed))).collect();
    let sum: u64 = workers.into_iter().map(|w| w.join().unwrap_or(0)).fold(0, u64::wrapping_add);
    let took = std::hint::black_box((sum, begun.elapsed())).1;
    (took.as_secs_f64() / USUAL.as_secs_f64()).clamp(1.0, 6.0)
}

fn spin(seed: u64) -> u64 {
    (0..4_000_000_u64)
        .fold(seed, |sum, n| sum.rotate_left(5) ^ n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}
