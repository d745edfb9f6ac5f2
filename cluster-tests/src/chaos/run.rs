//! One chaos run: start the clusters and the load, inject the faults, wait for recovery, drain the
//! queues, and check the history.

use std::fs;
use std::io::BufWriter;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::arena::Arena;
use super::check;
use super::clock;
use super::grid::Grid;
use super::history;
use super::plan::{Plan, Workload};
use super::report::Done;
use super::slowness::slowness;
use super::wait::{crossed, drained, subscribed};
use super::workload::{Worker, workers};
use super::{nemesis, observer, report};

/// Timeout for each wait for the clusters to recover from a fault. The recovery times that P12
/// requires are shorter.
const RECOVERY_LIMIT: Duration = Duration::from_secs(45);

/// Performs the chaos run that `plan` describes, and writes all output to `dir`, which is emptied
/// first.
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
    }
    if plan.small_homes && !can_balance(&dir.join("probe"))? {
        progress("the binary does not balance homes; each node has one");
        plan.skip_balancing();
    }
    plan.left_out.iter().for_each(|text| progress(&format!("left out: {text}")));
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

/// Whether the nodes know the settings for several homes. A binary that the environment names may
/// be older, so one node is started in `dir` to find out.
fn can_balance(dir: &Path) -> anyhow::Result<bool> {
    if ["SPANMQ_BIN", "SPANMQ_BIN_BEFORE"].iter().all(|name| std::env::var_os(name).is_none()) {
        return Ok(true);
    }
    let grid = Grid::start(&Plan { nodes: 1, remote_nodes: 0, ..Plan::default() }, dir)?;
    let answer = grid.direct(0, RECOVERY_LIMIT).get("/cluster/homes")?;
    Ok(answer.json().is_ok_and(|homes| homes["balance"].is_boolean()))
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
