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
    if plan.has(Feature::Kafka) && Kafka::start(&[])?.is_none() {
        plan.skip_feature("kcat or confluent-kafka is not installed", Feature::Kafka);
    }
    plan.release_build = false;
    if ["SPANMQ_BIN", "SPANMQ_BIN_BEFORE"].iter().any(|name| std::env::var_os(name).is_some()) {
        adapt_to_binary(plan, dir)?;
    }
    Ok(())
}

/// A binary that the environment names may be a release or older, so one node is started in `dir`
/// to find out.
fn adapt_to_binary(plan: &mut Plan, dir: &Path) -> anyhow::Result<()> {
    let probe = Plan { nodes: 1, remote_nodes: 0, release_build: true, ..Plan::default() };
    let grid = Grid::start(&probe, dir)?;
    let get = |path| grid.direct(0, Duration::from_secs(45)).get(path);
    if get("/debug/state")?.status == 404 {
        let why = "the binary is not a testing build";
        plan.release_build = true;
        plan.left_out.push(format!("the checks P5, P9 and P10: {why}"));
        plan.skip_faults(why, Fault::needs_testing_build);
    }
    if !get("/cluster/homes")?.json().is_ok_and(|homes| homes["balance"].is_boolean()) {
        plan.small_homes = false;
        plan.skip_faults("the binary does not balance homes", Fault::resizes);
    }
    if !get("/prometheus/stats")?.text.contains("spanmq_stepped_aside") {
        plan.skip_faults("the binary is older than 0.5.0", Fault::degrades);
        if plan.has(Feature::Region) {
            plan.skip_feature("the binary is older than 0.5.0", Feature::Region);
        }
    }
    if get("/authorization/sources/built_in_database/rules/clients")?.status == 404 {
        let why = "the binary is older than 0.4.0";
        plan.skip_faults(why, |it| {
            matches!(it, Fault::Rules | Fault::Reload { .. } | Fault::SiteEdit)
        });
        for feature in [Feature::Invited, Feature::Traces] {
            if plan.has(feature) {
                plan.skip_feature(why, feature);
            }
        }
    }
    Ok(())
}
