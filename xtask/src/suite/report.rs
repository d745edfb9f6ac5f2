//! The results of a test run, and their progress and summary lines.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The prefix of the line that a test prints when a tool is missing
/// (`cluster_tests::harness::tools`).
const NOT_TESTED: &str = "NOT TESTED";
const SLOWEST_SHOWN: usize = 10;

#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) took: Duration,
    /// The CPU time of the test and of its nodes.
    pub(super) cpu: Duration,
}

pub(super) struct Report {
    begun: Instant,
    total: usize,
    /// The cost and name of each finished test.
    ended: Vec<(Cost, String)>,
    pub(super) failed: Vec<String>,
    not_tested: BTreeSet<String>,
}

impl Report {
    pub(super) fn new(total: usize) -> Self {
        let (ended, failed, not_tested) = Default::default();
        Self { begun: Instant::now(), total, ended, failed, not_tested }
    }

    pub(super) fn record(&mut self, name: String, cost: Cost, passed: bool, output: &str) {
        let notes = output.lines().filter_map(|line| line.get(line.find(NOT_TESTED)?..));
        self.not_tested.extend(notes.map(str::to_owned));
        if !passed {
            self.failed.push(name.clone());
        }
        self.ended.push((cost, name));
    }

    pub(super) fn progress(&self, oldest: &str, running_for: Duration) -> String {
        format!(
            "{:>4} s: {} of {} done, {} failed; running for {} s: {oldest}",
            self.begun.elapsed().as_secs(),
            self.ended.len(),
            self.total,
            self.failed.len(),
            running_for.as_secs()
        )
    }

    /// A line for each of the tests with the largest `time`.
    fn largest(&self, time: fn(&Cost) -> Duration) -> impl Iterator<Item = String> {
        let mut all = Vec::from_iter(self.ended.iter().map(|(cost, name)| (time(cost), name)));
        all.sort_by(|one, other| other.cmp(one));
        let shown = all.into_iter().take(SLOWEST_SHOWN);
        shown.map(|(time, name)| format!("{:>4} s: {name}", time.as_secs()))
    }

    /// A line for each test, with its seconds, its CPU seconds and its name.
    pub(super) fn table(&self) -> String {
        let line = |(cost, name): &(Cost, String)| {
            format!("{:.2}\t{:.2}\t{name}\n", cost.took.as_secs_f64(), cost.cpu.as_secs_f64())
        };
        self.ended.iter().map(line).collect()
    }

    pub(super) fn summary(&self, skipped: usize) -> String {
        let cpu: Duration = self.ended.iter().map(|(cost, _)| cost.cpu).sum();
        let mut lines = vec![format!("ran in {} s; the slowest:", self.begun.elapsed().as_secs())];
        lines.extend(self.largest(|cost| cost.took));
        lines.push(format!("used {} s of CPU; the most:", cpu.as_secs()));
        lines.extend(self.largest(|cost| cost.cpu));
        lines.extend(self.not_tested.iter().cloned());
        lines.extend(self.failed.iter().map(|name| format!("FAILED {name}")));
        let (passed, failed) = (self.ended.len() - self.failed.len(), self.failed.len());
        lines.push(format!("{passed} passed, {failed} failed, {skipped} skipped"));
        lines.join("\n")
    }
}
