//! One chaos run: start the clusters and the load, inject the faults, wait for recovery, drain the
//! queues, and check the history.

use std::fs;
use std::io::BufWriter;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::arena::Arena;
use super::check;
use super::grid::Grid;
use super::history::{self, Kind, Op};
use super::plan::{Fault, Feature, MOVER, Plan, Workload};
use super::report::Done;
use super::slowness::slowness;
use super::wait::{crossed, drained, reconnected, subscribed, while_progressing};
use super::workload::{
    Worker, leave_sessions, outgrow_room, read_kafka, trace_shows_a_delivery, workers,
};
use super::{abilities, nemesis, observer, report};
use crate::harness::users::USERS;
use crate::harness::within;

/// Timeout for each wait for the clusters to recover from a fault. The recovery times that P12
/// requires are shorter.
const RECOVERY_LIMIT: Duration = Duration::from_secs(45);

/// A restarted node publishes the wills of its former clients within this time.
const LATE_WILLS: Duration = Duration::from_secs(12);
/// Timeout for the will of a device that is gone. It is above the default `cluster.lost_after`.
const WILL_LIMIT: Duration = Duration::from_secs(75);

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
    progress(&Vec::from_iter(plan.labels()).join(" "));
    abilities::adapt(&mut plan, &dir.join("probe"))?;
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

fn perform(arena: &Arena, progress: &(dyn Fn(&str) + Sync)) -> anyhow::Result<()> {
    if let Some(room) = &arena.plan.room {
        leave_sessions(arena, room)?;
    }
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
    prepare(arena)?;
    progress("load");
    arena.recorder.phase("load");
    arena.set_loaded();
    observer::health(arena);
    thread::sleep(Duration::from_millis(arena.plan.warm_ms));
    arena.recorder.phase("faults");
    let faults = Instant::now();
    inject(arena, progress);
    if arena.stuck() {
        progress("the cluster does not recover; the run ends here");
        observer::health(arena);
        return Ok(());
    }
    let least = Duration::from_millis(arena.plan.faults_ms);
    thread::sleep(least.saturating_sub(faults.elapsed()));
    progress("faults ended; waiting for recovery");
    arena.set_healed();
    arena.recorder.phase("heal");
    let heal = Instant::now();
    observer::recovery(arena, RECOVERY_LIMIT);
    if arena.plan.has(Feature::Traces) {
        arena.recorder.recovered("a trace", &trace_shows_a_delivery(arena));
    }
    if arena.plan.has(Feature::Region) {
        arena.recorder.recovered("the region section of the link", &regions_active(arena));
    }
    let after = Duration::from_millis(arena.plan.after_ms);
    thread::sleep(after.saturating_sub(heal.elapsed()));
    arena.recorder.phase("drain");
    arena.set_drain();
    progress("draining");
    if arena.plan.workloads.contains(&Workload::Devices) {
        if arena.plan.faults().any(Fault::stops_nodes) {
            thread::sleep(LATE_WILLS.saturating_sub(heal.elapsed()));
        }
        // The state check reports a will that does not come.
        let _ = within(WILL_LIMIT, || {
            let history =
                arena.recorder.select(|it| it.op == Op::Disconnect || it.value["will"].is_u64());
            check::wills_have_arrived(&history).then_some(()).context("a will is missing")
        });
    }
    arena.recorder.recovered("the backlog of the links", &links_drained(arena));
    arena.recorder.recovered("a subscriber", &reconnected(arena));
    drained(arena);
    read_kafka(arena);
    observer::record_final_state(arena);
    observer::health(arena);
    arena.recorder.phase("done");
    Ok(())
}

/// Runs the faults, amid the backlogs that outgrow the room if the plan has them.
fn inject(arena: &Arena, progress: &(dyn Fn(&str) + Sync)) {
    let faults = || nemesis::run(arena, progress);
    let Some(room) = &arena.plan.room else { return faults() };
    let read = outgrow_room(arena, room, progress, faults);
    arena.recorder.recovered("a backlog beyond the room", &read);
    if read.is_err() {
        arena.set_stuck();
    }
}

/// Waits until the links carry messages, and the balancer has reacted to the forming of the cluster.
fn prepare(arena: &Arena) -> anyhow::Result<()> {
    let (plan, begun) = (&arena.plan, Instant::now());
    if plan.workloads.contains(&Workload::Link) && plan.remote_nodes > 0 {
        crossed(arena, 0, || observer::links_run(arena))?;
    }
    if plan.has(Feature::Region) {
        regions_active(arena)?;
    }
    for sink in plan.sinks() {
        within(RECOVERY_LIMIT, || {
            ensure!(observer::link_runs(arena, ("a", sink)), "the link {sink} does not run");
            Ok(())
        })?;
    }
    if plan.workloads.contains(&Workload::Devices) && plan.nodes > 1 {
        // Two seconds more than `session.balance_delay`. Other plans have no home to move.
        let seconds =
            if plan.has(Feature::Defaults) { 12 } else { 3 * u64::from(plan.small_homes) };
        thread::sleep(Duration::from_secs(seconds).saturating_sub(begun.elapsed()));
    }
    Ok(())
}

/// Waits until each region has answered the other, and every node of `b` has the copied user.
fn regions_active(arena: &Arena) -> anyhow::Result<()> {
    within(RECOVERY_LIMIT, || {
        for link in arena.plan.link.halves() {
            let status = observer::link_report(arena, *link, "")?["region_status"].take();
            ensure!(status["state"] == "active" && status["pending"] == 0, "{}: {status}", link.0);
        }
        arena.grid.in_cluster("b").into_iter().try_for_each(|place| {
            let rest = arena.grid.direct(place, RECOVERY_LIMIT);
            rest.get(&format!("{USERS}/{MOVER}"))?.expect(200).map(drop)
        })
    })
}

fn links_drained(arena: &Arena) -> anyhow::Result<()> {
    let is_empty = |link: (&str, &str)| {
        let report = observer::link_report(arena, link, "/metrics")?;
        let waiting = &report["metrics"]["buffer"]["messages"];
        ensure!(*waiting == 0, "the link from {} to {} holds {waiting} messages", link.0, link.1);
        Ok(())
    };
    while_progressing(
        || arena.recorder.count(Kind::Recv, 0).0,
        || arena.plan.links().try_for_each(is_empty),
    )
}
