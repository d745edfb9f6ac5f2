//! Tracks which messages were sent, acknowledged and received. Every message has a sequence number,
//! so the counts of lost and duplicated messages are exact.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// An acknowledged message that has not arrived after this time is overdue, if a later one of its
/// stream has. Otherwise the whole stream is late, as on a busy machine.
const OVERDUE: Duration = Duration::from_secs(10);

/// Identifies a message by its stream and its sequence number. A truck has one stream for each
/// cluster.
pub(crate) type Key = (u8, u64);

/// A set of sequence numbers. To save memory, the gapless run from 0 is stored as just its end.
#[derive(Debug, Default)]
struct Seen {
    below: u64,
    above: BTreeSet<u64>,
}

impl Seen {
    /// Adds a number, and returns whether it was new.
    fn insert(&mut self, number: u64) -> bool {
        if number < self.below || !self.above.insert(number) {
            return false;
        }
        while self.above.remove(&self.below) {
            self.below += 1;
        }
        true
    }

    /// Whether the set has a higher number than the missing `number`.
    fn has_later_than(&self, number: u64) -> bool {
        self.above.last().is_some_and(|last| *last > number)
    }

    fn contains(&self, number: u64) -> bool {
        number < self.below || self.above.contains(&number)
    }
}

/// The message counters that the demo displays.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Numbers {
    pub(crate) published: u64,
    pub(crate) acknowledged: u64,
    /// Distinct messages that have arrived in the other cluster.
    pub(crate) crossed: u64,
    /// Duplicate deliveries.
    pub(crate) duplicated: u64,
    /// Messages that were acknowledged but have not arrived yet.
    pub(crate) waiting: u64,
    /// The subset of `waiting` that was acknowledged more than ten seconds ago, and overtaken.
    pub(crate) overdue: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    numbers: Numbers,
    acknowledged: BTreeMap<u8, Seen>,
    arrived: BTreeMap<u8, Seen>,
    waiting: BTreeMap<Key, Instant>,
    latencies: Vec<Duration>,
}

impl Ledger {
    pub(crate) fn published(&mut self) {
        self.numbers.published += 1;
    }

    /// Records the broker's acknowledgement. From then on, the message must not be lost.
    pub(crate) fn acknowledged(&mut self, now: Instant, key: Key) {
        let (stream, number) = key;
        if !self.acknowledged.entry(stream).or_default().insert(number) {
            return;
        }
        self.numbers.acknowledged += 1;
        if !self.arrived.get(&stream).is_some_and(|seen| seen.contains(number)) {
            self.waiting.insert(key, now);
        }
    }

    pub(crate) fn arrived(&mut self, key: Key, latency: Duration) {
        let (stream, number) = key;
        if !self.arrived.entry(stream).or_default().insert(number) {
            self.numbers.duplicated += 1;
            return;
        }
        self.numbers.crossed += 1;
        self.waiting.remove(&key);
        self.latencies.push(latency);
    }

    pub(crate) fn numbers(&self, now: Instant) -> Numbers {
        let late = |((stream, number), since): &(&Key, &Instant)| {
            now.saturating_duration_since(**since) > OVERDUE
                && self.arrived.get(stream).is_some_and(|seen| seen.has_later_than(*number))
        };
        Numbers {
            waiting: self.waiting.len() as u64,
            overdue: self.waiting.iter().filter(late).count() as u64,
            ..self.numbers
        }
    }

    /// Returns the latencies of the messages that have arrived since the last call.
    pub(crate) fn take_latencies(&mut self) -> Vec<Duration> {
        std::mem::take(&mut self.latencies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATENCY: Duration = Duration::from_millis(1);

    #[test]
    fn acknowledged_message_is_pending_until_it_arrives() {
        let (mut ledger, t0) = (Ledger::default(), Instant::now());
        ledger.published();
        ledger.published();
        ledger.acknowledged(t0, (1, 0));
        ledger.acknowledged(t0, (1, 1));
        ledger.arrived((1, 1), LATENCY);
        let numbers = ledger.numbers(t0);
        assert_eq!((numbers.waiting, numbers.overdue, numbers.crossed), (1, 0, 1));
        assert_eq!(ledger.numbers(t0 + OVERDUE * 2).overdue, 1);
        ledger.arrived((1, 0), LATENCY);
        assert_eq!(ledger.numbers(t0 + OVERDUE * 2).waiting, 0);
    }

    #[test]
    fn messages_of_a_delayed_stream_are_not_overdue() {
        let (mut ledger, t0) = (Ledger::default(), Instant::now());
        (0..3).for_each(|number| ledger.acknowledged(t0, (0, number)));
        ledger.arrived((0, 0), LATENCY);
        ledger.arrived((1, 9), LATENCY);
        let numbers = ledger.numbers(t0 + OVERDUE * 2);
        assert_eq!((numbers.waiting, numbers.overdue), (2, 0));
    }

    #[test]
    fn message_that_arrives_before_its_ack_is_never_pending() {
        let mut ledger = Ledger::default();
        ledger.arrived((0, 0), LATENCY);
        ledger.acknowledged(Instant::now(), (0, 0));
        assert_eq!(ledger.numbers(Instant::now()).waiting, 0);
        assert_eq!(ledger.take_latencies(), [LATENCY]);
        assert!(ledger.take_latencies().is_empty());
    }

    #[test]
    fn message_that_arrives_twice_counts_once_as_delivered_and_once_as_duplicate() {
        let mut ledger = Ledger::default();
        for number in [3, 0, 3, 1, 2, 0, 2] {
            ledger.arrived((0, number), LATENCY);
        }
        ledger.arrived((1, 0), LATENCY);
        let numbers = ledger.numbers(Instant::now());
        assert_eq!((numbers.crossed, numbers.duplicated), (5, 3));
        assert!(ledger.arrived[&0].above.is_empty());
    }
}
