//! `--chaos`: what is broken next, and when it is mended.

use std::time::{Duration, Instant};

use crate::layout::{NAMES, NODES, NodeIndex};
use crate::model::Order;

/// Something is broken so often, and mended half a period later.
const PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Chaos {
    next: Instant,
    mend: Option<Order>,
    cut_next: bool,
}

impl Chaos {
    /// The first fault comes half a period after the start.
    pub(crate) fn new(now: Instant) -> Self {
        Self { next: now + PERIOD / 2, mend: None, cut_next: false }
    }

    /// The order that is due: killed nodes, chosen by `random`, and cut links take turns.
    pub(crate) fn step(&mut self, now: Instant, random: usize) -> Option<Order> {
        if now < self.next {
            return None;
        }
        self.next = now + PERIOD / 2;
        if let Some(mend) = self.mend.take() {
            return Some(mend);
        }
        let place = NodeIndex { cluster: random % NAMES.len(), node: random / NAMES.len() % NODES };
        let (fault, mend) = match self.cut_next {
            true => (Order::Cut(true), Order::Cut(false)),
            false => (Order::Kill(place), Order::Restart(place)),
        };
        self.cut_next = !self.cut_next;
        self.mend = Some(mend);
        Some(fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_mended_before_the_next_one() {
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
    fn every_node_of_both_clusters_has_its_turn() {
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
