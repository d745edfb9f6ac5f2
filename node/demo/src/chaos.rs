//! The schedule of `--chaos`: which fault is injected next, and when it is repaired.

use std::time::{Duration, Instant};

use crate::layout::{NAMES, NODES, NodeIndex};
use crate::model::Order;

/// Interval between faults. Each fault is repaired after half of this time.
const PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Chaos {
    next: Instant,
    repair: Option<Order>,
    cut_next: bool,
}

impl Chaos {
    /// The first fault comes half a period after the start.
    pub(crate) fn new(now: Instant) -> Self {
        Self { next: now + PERIOD / 2, repair: None, cut_next: false }
    }

    /// Returns the fault or repair that is due. Faults alternate between killing a node, chosen by
    /// `random`, and cutting the link.
    pub(crate) fn step(&mut self, now: Instant, random: usize) -> Option<Order> {
        if now < self.next {
            return None;
        }
        self.next = now + PERIOD / 2;
        if let Some(repair) = self.repair.take() {
            return Some(repair);
        }
        let place = NodeIndex { cluster: random % NAMES.len(), node: random / NAMES.len() % NODES };
        let (fault, repair) = match self.cut_next {
            true => (Order::Cut(true), Order::Cut(false)),
            false => (Order::Kill(place), Order::Restart(place)),
        };
        self.cut_next = !self.cut_next;
        self.repair = Some(repair);
        Some(fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_repaired_before_the_next_one() {
        let t0 = Instant::now();
        let mut chaos = Chaos::new(t0);
        assert_eq!(chaos.step(t0, 1), None);
        let place = NodeIndex { cluster: 1, node: 0 };
        let due = |n: u32| t0 + PERIOD / 2 * n;
        assert_eq!(chaos.step(due(1), 1), Some(Order::Kill(place)));
        assert_eq!(chaos.step(due(1), 0), None);
        assert_eq!(chaos.step(due(2), 0), Some(Order::Restart(place)));
        assert_eq!(chaos.step(due(3), 0), Some(Order::Cut(true)));
        assert_eq!(chaos.step(due(4), 0), Some(Order::Cut(false)));
    }

    #[test]
    fn every_node_of_both_clusters_can_be_killed() {
        let t0 = Instant::now();
        let mut seen = Vec::new();
        for random in 0..6 {
            let mut chaos = Chaos::new(t0 - PERIOD);
            if let Some(Order::Kill(place)) = chaos.step(t0, random)
                && !seen.contains(&place)
            {
                seen.push(place);
            }
        }
        assert_eq!(seen.len(), NAMES.len() * NODES);
    }
}
