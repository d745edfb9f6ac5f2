//! The checkers. Each is a pure function that reads a history and returns the violations of one
//! guarantee.

mod availability;
mod bandwidth;
mod config;
mod coverage;
mod delivery;
mod disk;
mod health;
mod order;
mod raft;
mod recovery;
mod retained;
mod routes;
mod sessions;
#[cfg(test)]
mod tests_delivery;

use serde::Serialize;

use super::history::Event;
use super::plan::Plan;
pub use super::promise::{Promise, Violation};
pub use coverage::Gap;
pub(crate) use coverage::masked;
pub use sessions::matches;

/// The overall result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Pass,
    Fail,
    /// Inconclusive: a planned fault or workload did not happen or had no effect.
    Unknown,
}

impl Verdict {
    /// Exit code of the suite.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Fail => 1,
            Self::Unknown => 2,
        }
    }

    /// Combines two verdicts into the worse one: `Fail`, then `Unknown`, then `Pass`.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Fail, _) | (_, Self::Fail) => Self::Fail,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            _ => Self::Pass,
        }
    }
}

/// Everything that the checkers found in the recorded events (history) of one chaos run.
#[derive(Debug, Clone, Serialize)]
pub struct Findings {
    pub verdict: Verdict,
    pub violations: Vec<Violation>,
    /// Violations that this run is configured to tolerate. They are reported but do not fail it.
    pub not_claimed: Vec<Violation>,
    pub gaps: Vec<Gap>,
    pub counts: Counts,
}

/// The counters shown in the summary table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    pub ok: u64,
    pub refused: u64,
    pub unknown: u64,
    pub deliveries: u64,
    pub duplicates: u64,
    pub lost: u64,
    pub order_breaks: u64,
    pub faults: u64,
    /// Longest time without any acknowledged publish in the cluster that gets the faults.
    pub longest_pause_ms: u64,
    /// Recovery time after the faults ended, for each of leader, clients, link and routes.
    pub recovered_ms: Vec<(String, u64)>,
}

/// Runs every checker. Violations that `plan` tolerates are reported but do not affect the verdict.
#[must_use]
pub fn all(history: &[Event], plan: &Plan) -> Findings {
    if plan.is_external() {
        return check_external(history, plan);
    }
    let mut found = Vec::new();
    let (delivered, mut counts) = delivery::check(history);
    found.extend(delivered);
    let order = order::check(history);
    counts.order_breaks = order.len() as u64;
    found.extend(order);
    found.extend(bandwidth::check(history));
    found.extend(retained::check(history));
    found.extend(routes::check(history, plan.link));
    found.extend(config::check(history));
    found.extend(raft::check(history));
    found.extend(disk::check(history));
    found.extend(recovery::check(history, plan.slowness));
    found.extend(availability::check(history, plan.lease_ms, plan.slowness));
    found.extend(health::check(history));
    let gaps = coverage::check(history, plan);
    counts.longest_pause_ms = availability::longest_pause_ms(history);
    counts.recovered_ms = recovery::times(history);
    counts.faults = super::history::faults(history).len() as u64;
    judge(plan, found, gaps, counts)
}

fn judge(plan: &Plan, mut found: Vec<Violation>, gaps: Vec<Gap>, counts: Counts) -> Findings {
    found.sort_by_key(|violation| violation.at_us);
    let claimed = |v: &Violation| !plan.not_claimed.iter().any(|excuse| excuse.covers(v));
    let (violations, not_claimed): (Vec<_>, Vec<_>) = found.into_iter().partition(claimed);
    let verdict = match (violations.is_empty(), gaps.is_empty()) {
        (false, _) => Verdict::Fail,
        (true, false) => Verdict::Unknown,
        (true, true) => Verdict::Pass,
    };
    Findings { verdict, violations, not_claimed, gaps, counts }
}

/// Runs only the checks that rely on what MQTT clients observed (P1–P3, P7 and P8). Used for a
/// cluster that the chaos suite did not start itself.
fn check_external(history: &[Event], plan: &Plan) -> Findings {
    let (mut found, mut counts) = delivery::check(history);
    let order = order::check(history);
    counts.order_breaks = order.len() as u64;
    counts.longest_pause_ms = availability::longest_pause_ms(history);
    counts.faults = super::history::faults(history).len() as u64;
    found.extend(order);
    judge(plan, found, coverage::of_workloads(history, plan), counts)
}

/// Whether the most recently recorded route tables match the live subscriptions.
#[must_use]
pub fn routes_hold(history: &[Event], plan: &Plan) -> bool {
    routes::check(history, plan.link).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combined_verdict_is_the_worse_one() {
        assert_eq!(Verdict::Pass.and(Verdict::Unknown), Verdict::Unknown);
        assert_eq!(Verdict::Unknown.and(Verdict::Fail), Verdict::Fail);
        assert_eq!(Verdict::Pass.and(Verdict::Pass).code(), 0);
        assert_eq!((Verdict::Fail.code(), Verdict::Unknown.code()), (1, 2));
    }
}
