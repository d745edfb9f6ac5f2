//! Adapts a plan to what this machine and the nodes' binary can do. Everything that it leaves out
//! is listed in the run's report.

use std::path::Path;
use std::time::Duration;

use super::grid::Grid;
use super::plan::{Fault, Feature, Plan};
use super::{clock, small_disk};
use crate::harness::kafka::Kafka;

pub(super) fn adapt(plan: &mut Plan, dir: &Path) -> anyhow::Result<()> {
    if clock::library().is_none() {
        let why = "libfaketime is not installed (`apt-get install libfaketime`)";
        plan.skip_faults(why, Fault::sets_clock);
    }
    if plan.has(Feature::SmallDisk) && !small_disk::is_possible() {
        plan.skip_feature("it needs `unshare`, and root or user namespaces", Feature::SmallDisk);
    }
    anyhow::ensure!(
        plan.room.is_none() || small_disk::is_possible(),
        "the small disks of `room` need `unshare`, and root or user namespaces"
    );
    if plan.has(Feature::Kafka) && Kafka::start(&[])?.is_none() {
        plan.skip_feature("kcat or confluent-kafka is not installed", Feature::Kafka);
    }
    plan.release_build = false;
    if std::env::var_os("SPANMQ_BIN").is_some() {
        adapt_to_binary(plan, dir)?;
    }
    Ok(())
}

/// A binary that the environment names may be a release build, so one node is started in `dir` to
/// find out.
fn adapt_to_binary(plan: &mut Plan, dir: &Path) -> anyhow::Result<()> {
    let probe = Plan { nodes: 1, remote_nodes: 0, release_build: true, ..Plan::default() };
    let grid = Grid::start(&probe, dir)?;
    if grid.direct(0, Duration::from_secs(45)).get("/debug/state")?.status == 404 {
        let why = "the binary is not a testing build";
        plan.release_build = true;
        plan.left_out.push(format!("the checks P5, P9 and P10: {why}"));
        plan.skip_faults(why, Fault::needs_testing_build);
    }
    Ok(())
}
