//! Decides the order in which this node's proposal batches are sent and retried. Pure.
//!
//! A node's batches stay in order although several are in flight, because both the local log and a
//! remote leader preserve their order. Batches whose leader is lost before it responds are retried
//! one at a time, before any new batch.

use std::collections::{BTreeMap, BTreeSet};

/// How batches are currently submitted. The mode changes only while no batch is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// This node leads: batches are written directly to the local log, several at a time.
    Direct,
    /// Batches are sent as requests to the current leader, which keeps them in order
    /// (`leader::sequencer`).
    Forwarded,
}

/// Tracks in-flight batches and retries by batch number. `S` is the batch type.
#[derive(Debug)]
pub(super) struct Order<S> {
    mode: Mode,
    /// Numbers of the batches that still await a result.
    numbers: BTreeSet<u64>,
    /// Batches to retry because their leader was lost, by number.
    lost: BTreeMap<u64, S>,
}

impl<S> Order<S> {
    pub(super) fn new() -> Self {
        Self { mode: Mode::Forwarded, numbers: BTreeSet::new(), lost: BTreeMap::new() }
    }

    /// The mode for sending the next batch, or `None` if it must wait. `idle`: no batch is in
    /// flight.
    pub(super) fn mode(&mut self, leads: bool, idle: bool) -> Option<Mode> {
        let direct = leads && self.lost.is_empty();
        if idle {
            self.mode = if direct { Mode::Direct } else { Mode::Forwarded };
        }
        let open = match self.mode {
            Mode::Direct => direct,
            Mode::Forwarded => idle || (!leads && self.lost.is_empty()),
        };
        open.then_some(self.mode)
    }

    /// Whether retries are pending. They must be sent one at a time, before any new batch.
    pub(super) fn has_retries(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Takes the oldest batch that must be retried.
    pub(super) fn next_retry(&mut self) -> Option<S> {
        self.lost.pop_first().map(|(_, batch)| batch)
    }

    /// Registers a new batch, and returns the lowest batch number that still awaits a result.
    pub(super) fn begin(&mut self, number: u64) -> u64 {
        self.numbers.insert(number);
        self.numbers.first().copied().unwrap_or(number)
    }

    /// The lowest batch number that still awaits a result, or 0 if there is none.
    pub(super) fn awaited(&self) -> u64 {
        self.numbers.first().copied().unwrap_or(0)
    }

    /// Records that a batch is no longer in flight. `lost` holds the batch if it must be retried
    /// because its leader was lost.
    pub(super) fn ended(&mut self, number: u64, lost: Option<S>) {
        match lost {
            Some(batch) => _ = self.lost.insert(number, batch),
            None => _ = self.numbers.remove(&number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaining_or_losing_leadership_delays_new_batches_until_those_in_flight_end() {
        let mut order = Order::<&str>::new();
        assert_eq!(order.mode(true, true), Some(Mode::Direct));
        assert_eq!(order.mode(true, false), Some(Mode::Direct));
        assert_eq!(order.mode(false, false), None, "in-flight batches may still be lost");
        assert_eq!(order.mode(false, true), Some(Mode::Forwarded));
        assert_eq!(order.mode(false, false), Some(Mode::Forwarded), "the leader keeps the order");
        assert_eq!(order.mode(true, false), None, "wait even after becoming leader");
        assert_eq!(order.mode(true, true), Some(Mode::Direct));
    }

    #[test]
    fn batches_unanswered_by_a_lost_leader_are_retried_in_order_before_new_ones() {
        let mut order = Order::new();
        order.mode(true, true);
        assert_eq!([1, 2, 3].map(|number| order.begin(number)), [1, 1, 1]);
        order.ended(3, Some("third"));
        assert_eq!(order.mode(true, false), None, "the others may be lost, too");
        order.ended(1, None);
        order.ended(2, Some("second"));
        for batch in [(2, "second"), (3, "third")] {
            assert_eq!(order.mode(true, true), Some(Mode::Forwarded));
            assert_eq!(order.next_retry(), Some(batch.1));
            assert_eq!(order.mode(true, false), None, "one at a time");
            order.ended(batch.0, None);
        }
        assert_eq!((order.mode(true, true), order.next_retry()), (Some(Mode::Direct), None));
        assert_eq!(order.begin(4), 4, "all before it are answered");
    }
}
