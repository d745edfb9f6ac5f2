//! Keeps homes away from a node that keeps failing (decision 41).
//!
//! The node that takes a home over counts the failure. From the second one on, the failed node is
//! *on probation*: it gets no home that another node can serve. It ends the probation itself, after a
//! healthy time that doubles with each failure.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_state::{Home, NodeId};

const PROBATION_MAX: Duration = Duration::from_secs(600);
/// A node's failures are forgotten after it has been healthy for this long.
const FORGET_AFTER: Duration = Duration::from_secs(1_800);

/// The replicated record of a node's recent failures.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    pub count: u32,
    pub is_on_probation: bool,
    /// The homes that the node served at its last failure, with their epochs. Their failovers all
    /// belong to that failure.
    served: Vec<(NodeId, u64)>,
}

impl Failures {
    /// The record after the node has lost a home by a failover. `None` if that failure is counted
    /// already.
    #[must_use]
    pub fn after_losing(&self, lost: &Home, all: &[Home]) -> Option<Self> {
        let others = all.iter().filter(|it| it.server == lost.server && it.id != lost.id);
        (!self.served.contains(&(lost.id, lost.epoch))).then(|| Self {
            count: self.count.saturating_add(1),
            is_on_probation: self.count > 0,
            served: others.chain([lost]).map(|it| (it.id, it.epoch)).collect(),
        })
    }

    /// The record of a node that has stepped aside.
    #[must_use]
    pub fn after_stepping_aside(self) -> Self {
        Self { count: self.count.max(1), is_on_probation: true, ..self }
    }

    /// How long the node must be healthy to end its probation, given `session.balance_delay`.
    #[must_use]
    pub fn probation(&self, delay: Duration) -> Option<Duration> {
        let factor = 2_u32.saturating_pow(self.count.saturating_sub(1));
        self.is_on_probation.then(|| delay.saturating_mul(factor).min(PROBATION_MAX))
    }
}

/// Measures how long this node has been healthy since its last failure.
#[derive(Debug)]
pub struct Probation {
    delay: Duration,
    healthy_since: Instant,
    count: u32,
}

impl Probation {
    #[must_use]
    pub fn new(now: Instant, delay: Duration) -> Self {
        Self { delay, healthy_since: now, count: 0 }
    }

    /// Returns this node's next record, if it changes. `is_healthy` covers the time since the last
    /// tick.
    pub fn tick(&mut self, now: Instant, stored: &Failures, is_healthy: bool) -> Option<Failures> {
        if std::mem::replace(&mut self.count, stored.count) != stored.count || !is_healthy {
            self.healthy_since = now;
        }
        let (needed, count) = match stored.probation(self.delay) {
            Some(probation) => (probation, stored.count),
            None => (FORGET_AFTER, 0),
        };
        let is_over = stored.count > 0 && now - self.healthy_since >= needed;
        is_over.then(|| Failures { count, ..Failures::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::tests::home;

    const DELAY: Duration = Duration::from_secs(10);

    fn failed(times: u64) -> Failures {
        let lose = |it: Failures, epoch| it.after_losing(&Home { epoch, ..home(1, &[1]) }, &[]);
        (0..times).try_fold(Failures::default(), lose).unwrap()
    }

    #[test]
    fn probation_begins_with_the_second_failure_and_doubles_up_to_a_limit() {
        let seconds = |times| failed(times).probation(DELAY).map(|it| it.as_secs());
        assert_eq!([1, 2, 3, 4, 99].map(seconds), [None, Some(20), Some(40), Some(80), Some(600)]);
    }

    #[test]
    fn failovers_of_all_homes_of_a_node_count_as_one_failure() {
        let all = [home(1, &[1, 2]), home(100, &[1, 3])];
        let once = Failures::default().after_losing(&all[0], &all).unwrap();
        assert_eq!(all.each_ref().map(|home| once.after_losing(home, &all)), [None, None]);
    }

    #[test]
    fn probation_needs_uninterrupted_health_and_failures_are_forgotten_later() {
        let (start, mut stored, mut changes) = (Instant::now(), failed(2), Vec::new());
        let mut probation = Probation::new(start, DELAY);
        for second in 0..4_000 {
            let now = start + Duration::from_secs(second);
            if let Some(next) = probation.tick(now, &stored, second != 15) {
                changes.push((second, next.count, next.is_on_probation));
                stored = next;
            }
        }
        assert_eq!(changes, [(35, 2, false), (1_815, 0, false)]);
    }
}
