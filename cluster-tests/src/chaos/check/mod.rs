//! The checkers. Each is a pure function that reads a history and returns the violations of one
//! guarantee.

mod availability;
mod bandwidth;
mod bounds;
mod calm;
mod classes;
mod config;
mod coverage;
mod delivery;
mod disk;
mod health;
mod honesty;
mod isolation;
mod order;
mod queues;
mod raft;
mod recovery;
mod regions;
mod retained;
mod room;
mod routes;
mod sessions;
mod state;
#[cfg(test)]
mod tests_delivery;
#[cfg(test)]
mod tests_properties;
#[cfg(test)]
mod tests_room;
mod windows;

use serde::Serialize;

use super::history::{Event, Op, phase};
use super::plan::Plan;
pub use coverage::Gap;
pub(crate) use coverage::masked;
pub use spanmq_test_checks::{Exemption, Promise, Symptom, Violation, matches};
pub use state::wills_have_arrived;

/// The overall result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Pass,
    Fail,
    /// Inconclusive: a planned fault or workload had no effect, or a check could not finish.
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
    /// What happened under an exemption of the guarantees. It is reported, but is no failure.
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

/// Runs every checker that applies to `plan`.
#[must_use]
pub fn all(history: &[Event], plan: &Plan) -> Findings {
    let (mut found, mut counts) = delivery::check(history, plan);
    let order = order::check(history, plan);
    counts.order_breaks = order.len() as u64;
    counts.longest_pause_ms = availability::longest_pause_ms(history);
    counts.recovered_ms = recovery::times(history);
    counts.faults = super::history::faults(history).len() as u64;
    found.extend(order);
    // Of a cluster that the suite did not start, only what MQTT clients observed can be checked.
    let mut gaps = match plan.is_external() {
        true => coverage::of_workloads(history, plan),
        false => check_nodes(history, plan, &mut found),
    };
    for event in history.iter().filter(|event| event.op == Op::Incomplete) {
        // What an incomplete history lacks would be reported as lost.
        found.retain(|it| !matches!(it.symptom, Symptom::Lost | Symptom::UncountedLoss));
        gaps.push(Gap { text: event.key.clone() });
    }
    found.sort_by_key(|violation| violation.at_us);
    let (not_claimed, violations): (_, Vec<_>) =
        found.into_iter().partition(|it| it.exemption.is_some());
    let verdict = match (violations.is_empty(), gaps.is_empty()) {
        (false, _) => Verdict::Fail,
        (true, false) => Verdict::Unknown,
        (true, true) => Verdict::Pass,
    };
    Findings { verdict, violations, not_claimed, gaps, counts }
}

/// Adds the violations that need more than the deliveries, and returns the gaps.
fn check_nodes(history: &[Event], plan: &Plan, found: &mut Vec<Violation>) -> Vec<Gap> {
    let (linearizability, mut gaps) = config::check(history);
    let stuck = recovery::stuck(history);
    if !stuck.is_empty() && phase(history, "drain").is_none() {
        // The run ended early, so its queues were never drained.
        found.retain(|violation| violation.symptom != Symptom::Lost);
    } else {
        found.extend(queues::check(history, plan));
        found.extend(classes::check(history, plan));
        found.extend(state::check(history, plan));
        found.extend(regions::check(history, plan));
        gaps.extend(regions::coverage(history, plan));
        found.extend(bandwidth::check(history));
        gaps.extend(coverage::check(history, plan));
    }
    found.extend(plan.room.iter().flat_map(|_| room::check(history)));
    found.extend(stuck);
    found.extend(linearizability);
    found.extend(retained::check(history));
    found.extend(routes::check(history, plan.link));
    found.extend(raft::check(history));
    found.extend(disk::check(history));
    found.extend(recovery::check(history, plan.slowness));
    found.extend(availability::check(history, plan.lease_ms, plan.slowness));
    found.extend(availability::locked_out(history));
    found.extend(health::check(history));
    found.extend(calm::check(history, plan));
    found.extend(bounds::check(history, plan));
    found.extend(honesty::check(history));
    found.extend(isolation::check(history, plan));
    gaps
}

/// Whether the most recently recorded retained values are true, and each device had one connection then.
#[must_use]
pub fn state_holds(history: &[Event], plan: &Plan) -> bool {
    state::check(history, plan).iter().all(|violation| violation.exemption.is_some())
        && regions::check(history, plan).iter().all(|violation| violation.promise == Promise::Calm)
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
