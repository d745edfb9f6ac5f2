//! The results of a test run, and their progress and summary lines.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The prefix of the line that a test prints when a tool is missing
/// (`cluster_tests::harness::tools`).
const NOT_TESTED: &str = "NOT TESTED";
const SLOWEST_SHOWN: usize = 10;

pub(super) struct Report {
    begun: Instant,
    total: usize,
    /// The duration and name of each finished test.
    ended: Vec<(Duration, String)>,
    pub(super) failed: Vec<String>,
    not_tested: BTreeSet<String>,
}

impl Report {
    pub(super) fn new(total: usize) -> Self {
        let (ended, failed, not_tested) = Default::default();
        Self { begun: Instant::now(), total, ended, failed, not_tested }
    }

    pub(super) fn record(&mut self, name: String, took: Duration, passed: bool, output: &str) {
        let notes = output.lines().filter_map(|line| line.get(line.find(NOT_TESTED)?..));
        self.not_tested.extend(notes.map(str::to_owned));
        if !passed {
            self.failed.push(name.clone());
        }
        self.ended.push((took, name));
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

    pub(super) fn summary(&self, skipped: usize) -> String {
        let mut slowest: Vec<_> = self.ended.iter().collect();
        slowest.sort_by(|one, other| other.cmp(one));
        let slowest = slowest.iter().take(SLOWEST_SHOWN);
        let mut lines = vec![format!("ran in {} s; the slowest:", self.begun.elapsed().as_secs())];
        lines.extend(slowest.map(|(took, name)| format!("{:>4} s: {name}", took.as_secs())));
        lines.extend(self.not_tested.iter().cloned());
        lines.extend(self.failed.iter().map(|name| format!("FAILED {name}")));
        let (passed, failed) = (self.ended.len() - self.failed.len(), self.failed.len());
        lines.push(format!("{passed} passed, {failed} failed, {skipped} skipped"));
        lines.join("\n")
    }
}
