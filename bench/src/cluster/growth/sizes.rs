//! xscale: the CPU time of an idle cluster, a connect and a message, by the number of nodes.

use std::time::{Duration, Instant};

use anyhow::Context;
use clap::ValueEnum;

use super::{Trial, step};
use crate::cluster::mesh::{Mesh, Pace};
use crate::cluster::names;
use crate::event_loop::Net;
use crate::fleet::{Fleet, max, mean};
use crate::report::Numbers;

const WARM_UP: Duration = Duration::from_secs(1);
const CONNECTS_PENDING: usize = 2_000;

/// The measures of xscale. Each runs on a fresh cluster, those with fsync only on three nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Measure {
    Idle,
    ConnectClean,
    ConnectPersistent,
    Clean,
    CleanSaturated,
    Persistent,
    PersistentSaturated,
    Fsync,
    FsyncSaturated,
}

impl Measure {
    fn has_fsync(self) -> bool {
        matches!(self, Self::Fsync | Self::FsyncSaturated)
    }

    fn run(self, trial: &Trial<'_>, nodes: usize) -> anyhow::Result<Numbers> {
        let config = if self.has_fsync() { "durability = local_fsync" } else { "" };
        let fleet = &trial.start(nodes, config)?;
        match self {
            Self::Idle => idle(trial, fleet),
            Self::ConnectClean => connects(trial, fleet, false),
            Self::ConnectPersistent => connects(trial, fleet, true),
            Self::Clean => messages(trial, fleet, false, Pace::Fixed),
            Self::CleanSaturated => messages(trial, fleet, false, Pace::Saturated),
            Self::Persistent | Self::Fsync => messages(trial, fleet, true, Pace::Fixed),
            Self::PersistentSaturated | Self::FsyncSaturated => {
                messages(trial, fleet, true, Pace::Saturated)
            }
        }
    }
}

pub(super) fn run(trial: &Trial<'_>) -> anyhow::Result<Vec<(String, Numbers)>> {
    let chosen = &trial.options.measure;
    let measures = if chosen.is_empty() { Measure::value_variants() } else { chosen };
    let mut steps = Vec::new();
    for measure in measures {
        let name = measure.to_possible_value().context("every measure has a name")?;
        for nodes in trial.options.nodes.iter().filter(|it| **it == 3 || !measure.has_fsync()) {
            // The padding sorts the tables by size.
            let name = format!("xscale {}, {nodes:>2} nodes", name.get_name());
            let numbers = measure.run(trial, *nodes).with_context(|| name.clone())?;
            steps.push(step(name, numbers));
        }
    }
    Ok(steps)
}

fn idle(trial: &Trial<'_>, fleet: &Fleet) -> anyhow::Result<Numbers> {
    let percent = || -> anyhow::Result<f64> {
        std::thread::sleep(WARM_UP);
        let (start, cpu) = (Instant::now(), fleet.cpu_per_node()?);
        std::thread::sleep(trial.length);
        Ok(fleet.cpu_since(&cpu)?.iter().sum::<f64>() * 100.0 / start.elapsed().as_secs_f64())
    };
    let empty = percent()?;
    let _connected = Mesh::connect(fleet, trial.version, trial.options.clients, true)?;
    Ok(vec![("% of a core", empty), ("with sessions", percent()?)])
}

fn connects(trial: &Trial<'_>, fleet: &Fleet, keep: bool) -> anyhow::Result<Numbers> {
    let (mut net, names) = (Net::new()?, names("c", trial.options.connects));
    std::thread::sleep(WARM_UP);
    let (start, cpu) = (Instant::now(), fleet.cpu_per_node()?);
    net.connect(&fleet.mqtt(), trial.version, &names, CONNECTS_PENDING, keep)?;
    let (took, cpu, count) = (start.elapsed(), fleet.cpu_since(&cpu)?, names.len() as f64);
    Ok(vec![
        ("busiest node's CPU µs each", max(&cpu) * 1e6 / count),
        ("all nodes", cpu.iter().sum::<f64>() * 1e6 / count),
        ("connects/s", count / took.as_secs_f64()),
    ])
}

fn messages(trial: &Trial<'_>, fleet: &Fleet, keep: bool, pace: Pace) -> anyhow::Result<Numbers> {
    let mut mesh = Mesh::connect(fleet, trial.version, trial.options.clients, keep)?;
    mesh.set_pace(pace);
    let usage = mesh.measure(fleet, trial.length)?;
    let faults = mesh.finish_phase()?;
    Ok(vec![
        ("CPU µs each", usage.cpu_us_each),
        ("messages/s", usage.per_second),
        ("busiest CPU / mean", max(&usage.cpu) / mean(&usage.cpu)),
        ("most reconnects", faults.most_reconnects),
        ("lost", faults.lost),
        ("unacknowledged", faults.unacknowledged),
    ])
}
