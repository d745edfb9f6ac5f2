//! T0: runs the broker's pure state machines on one thread, with a simulated network, disk and
//! clock.
//!
//! A seed fixes every random choice, so a schedule replays exactly. Its trace is hashed into one
//! number. Raft, homes, peer queues, routes and links are not here: `cluster-tests/sim` runs their real
//! code.

mod balance;
mod members;
mod sessions;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::thread;
use std::time::{Duration, Instant};

/// A summary of the events and states of one simulated schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Trace {
    /// A hash of all events of the simulated run. Identical runs have the same hash.
    pub fold: u64,
    pub events: u64,
    /// Hashes of the distinct states that the simulated run reached, as a measure of coverage.
    pub states: BTreeSet<u64>,
}

impl Trace {
    /// Counts one event and mixes it into the hash.
    pub(crate) fn event(&mut self, parts: &[u64]) {
        self.events += 1;
        // FNV-1a is enough, because the hash is only compared for equality.
        for part in parts {
            self.fold = (self.fold ^ part).wrapping_mul(0x0100_0000_01b3);
        }
    }

    pub(crate) fn state(&mut self, state: u64) {
        self.states.insert(state);
    }
}

/// One simulation. `schedule` runs it for a seed, and returns the trace or the violated property.
pub struct Machine {
    pub name: &'static str,
    pub schedule: fn(u64) -> Result<Trace, String>,
}

/// All simulations.
pub static MACHINES: [Machine; 3] = [
    Machine { name: "balance of homes", schedule: balance::schedule },
    Machine { name: "session", schedule: sessions::schedule },
    Machine { name: "membership", schedule: members::schedule },
];

/// A simulation thread stops after this many of its runs have violated a property.
const BROKEN_MAX: usize = 5;

/// The totals over all runs (one per seed) of one simulation.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub name: &'static str,
    pub schedules: u64,
    pub events: u64,
    pub states: BTreeSet<u64>,
    /// The seed and the violated property of each failed run.
    pub broken: Vec<(u64, String)>,
}

/// Runs all simulations with the seeds from `first` on until `time` has passed. The seeds are
/// divided among the cores.
#[must_use]
pub fn run(first: u64, time: Duration) -> Vec<Summary> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let shares: Vec<_> = (first..)
            .take(cores)
            .map(|seed| scope.spawn(move || share((seed..).step_by(cores), time)))
            .collect();
        let done = shares.into_iter().map(|share| share.join().expect("schedules return errors"));
        done.reduce(|all, share| all.into_iter().zip(share).map(Summary::and).collect())
            .unwrap_or_default()
    })
}

fn share(seeds: impl Iterator<Item = u64>, time: Duration) -> Vec<Summary> {
    let begun = Instant::now();
    let mut all: Vec<Summary> =
        MACHINES.iter().map(|of| Summary { name: of.name, ..Summary::default() }).collect();
    for seed in seeds {
        for (machine, summary) in MACHINES.iter().zip(&mut all) {
            summary.schedules += 1;
            match (machine.schedule)(seed) {
                Ok(trace) => {
                    summary.events += trace.events;
                    summary.states.extend(trace.states);
                }
                Err(broken) => summary.broken.push((seed, broken)),
            }
        }
        let broken: usize = all.iter().map(|summary| summary.broken.len()).sum();
        if broken >= BROKEN_MAX || begun.elapsed() >= time {
            break;
        }
    }
    all
}

impl Summary {
    fn and((mut one, other): (Self, Self)) -> Self {
        one.schedules += other.schedules;
        one.events += other.events;
        one.states.extend(other.states);
        one.broken.extend(other.broken);
        one
    }
}

/// Formats a table with one row per simulation, followed by the failed schedules.
#[must_use]
pub fn table(all: &[Summary]) -> String {
    let mut text =
        format!("{:<22} {:>9} {:>11} {:>8}\n", "simulated", "schedules", "events", "states");
    for Summary { name, schedules, events, states, .. } in all {
        let _ = writeln!(text, "{name:<22} {schedules:>9} {events:>11} {:>8}", states.len());
    }
    for summary in all {
        for (seed, broken) in &summary.broken {
            let _ = writeln!(
                text,
                "  FAIL {}, seed {seed}: {broken}\n  again: cluster-tests simulate 1s --from {seed}",
                summary.name
            );
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_same_trace_and_different_seeds_differ() {
        for Machine { name, schedule } in &MACHINES {
            let first = schedule(7).expect(name);
            assert_eq!(first, schedule(7).expect(name), "{name}");
            assert_ne!(first.fold, schedule(8).expect(name).fold, "{name}");
        }
    }

    #[test]
    fn a_hundred_seeds_pass_in_every_simulation() {
        for seed in 0..100 {
            for Machine { name, schedule } in &MACHINES {
                if let Err(broken) = schedule(seed) {
                    panic!("{name}, seed {seed}: {broken}");
                }
            }
        }
    }
}
