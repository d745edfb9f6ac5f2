//! In which order and way batches of proposals go, also when their leader is lost. Pure.
//!
//! Batches of one node stay in order, though several go at a time: our own log keeps their order, and
//! so does another leader. Those whose leader is lost before it answers go again, one after the other,
//! before any new one.

use std::collections::{BTreeMap, BTreeSet};

/// How batches go at the moment; it changes only when none is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Into our own log, several at a time.
    Direct,
    /// By asking whoever leads, who keeps them in order ([`crate::sequencer`]).
    Asked,
}

/// Batches of type `S` by their numbers.
#[derive(Debug)]
pub(crate) struct Order<S> {
    mode: Mode,
    /// Whose answer is awaited.
    numbers: BTreeSet<u64>,
    /// To go again.
    lost: BTreeMap<u64, S>,
}

impl<S> Order<S> {
    pub(crate) fn new() -> Self {
        Self { mode: Mode::Asked, numbers: BTreeSet::new(), lost: BTreeMap::new() }
    }

    /// How the next batch may go, if one may. `idle`: none is under way.
    pub(crate) fn mode(&mut self, leads: bool, idle: bool) -> Option<Mode> {
        let direct = leads && self.lost.is_empty();
        if idle {
            self.mode = if direct { Mode::Direct } else { Mode::Asked };
        }
        let open = match self.mode {
            Mode::Direct => direct,
            Mode::Asked => idle || (!leads && self.lost.is_empty()),
        };
        open.then_some(self.mode)
    }

    /// Whether what goes now has to be over before anything else goes.
    pub(crate) fn is_repeating(&self) -> bool {
        !self.lost.is_empty()
    }

    /// The batch that goes before any new one.
    pub(crate) fn again(&mut self) -> Option<S> {
        self.lost.pop_first().map(|(_, batch)| batch)
    }

    /// A new batch goes; yields the lowest number that is awaited.
    pub(crate) fn begin(&mut self, number: u64) -> u64 {
        self.numbers.insert(number);
        self.numbers.first().copied().unwrap_or(number)
    }

    /// The lowest number that is awaited, 0 when none is.
    pub(crate) fn awaited(&self) -> u64 {
        self.numbers.first().copied().unwrap_or(0)
    }

    /// A batch has its answer, or lost its leader before that.
    pub(crate) fn ended(&mut self, number: u64, lost: Option<S>) {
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
    fn the_way_changes_only_when_nothing_is_under_way() {
        let mut order = Order::<&str>::new();
        assert_eq!(order.mode(true, true), Some(Mode::Direct));
        assert_eq!(order.mode(true, false), Some(Mode::Direct));
        assert_eq!(order.mode(false, false), None, "what is under way may still be lost");
        assert_eq!(order.mode(false, true), Some(Mode::Asked));
        assert_eq!(order.mode(false, false), Some(Mode::Asked), "the leader keeps the order");
        assert_eq!(order.mode(true, false), None, "also when we lead by now");
        assert_eq!(order.mode(true, true), Some(Mode::Direct));
    }

    #[test]
    fn what_lost_its_leader_goes_again_in_order_before_anything_new() {
        let mut order = Order::new();
        order.mode(true, true);
        assert_eq!([1, 2, 3].map(|number| order.begin(number)), [1, 1, 1]);
        order.ended(3, Some("third"));
        assert_eq!(order.mode(true, false), None, "the others may be lost, too");
        order.ended(1, None);
        order.ended(2, Some("second"));
        for batch in [(2, "second"), (3, "third")] {
            assert_eq!(order.mode(true, true), Some(Mode::Asked));
            assert_eq!(order.again(), Some(batch.1));
            assert_eq!(order.mode(true, false), None, "one at a time");
            order.ended(batch.0, None);
        }
        assert_eq!((order.mode(true, true), order.again()), (Some(Mode::Direct), None));
        assert_eq!(order.begin(4), 4, "all before it are answered");
    }
}
