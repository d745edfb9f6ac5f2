//! Decides when a node sends its answers: the outcomes of the messages that a peer forwarded to it.
//!
//! No publisher waits for the answer to a QoS 0 message; it only frees space in the peer's queue.
//! Sending each one immediately would wake both nodes again, so these answers are batched.

use std::time::Duration;

use spanmq_queue::{BUSY, Outcome};

use crate::frame::{Item, RangeOutcome};

/// Maximum time for which a node delays the outcomes of a peer's QoS 0 messages, to send them in
/// one batch. A tenth of the time after which the peer counts a message as overdue.
pub const ANSWER_DELAY: Duration = Duration::from_millis(50);
/// A node stops delaying the outcomes of a peer's messages once these messages occupy this many
/// bytes of the peer's outbound queue.
const DELAYED_BYTES_MAX: usize = 64 * 1024;

/// How soon a node must send a peer the outcomes of the messages that the peer forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// Send the outcomes immediately, together with all that were delayed so far.
    Now,
    /// Send the outcomes within [`ANSWER_DELAY`].
    Soon,
}

impl Urgency {
    /// Raises the urgency to `Now` if any outcome is `BUSY`, so that the peer pauses promptly.
    #[must_use]
    pub fn given(self, outcomes: &[RangeOutcome]) -> Self {
        let is_busy = outcomes.iter().any(|(_, outcome)| *outcome == Outcome::Refused(BUSY));
        if is_busy { Self::Now } else { self }
    }
}

/// Counts the message bytes received from one peer since outcomes were last sent to it as urgent.
#[derive(Debug, Default)]
pub struct Delayed {
    bytes: usize,
}

impl Delayed {
    /// Counts the bytes of items newly received from the peer, and returns how soon their outcomes
    /// must be sent back.
    pub fn add(&mut self, items: &[Item]) -> Urgency {
        self.bytes += items.iter().map(Item::weight).sum::<usize>();
        if self.bytes < DELAYED_BYTES_MAX && !items.iter().any(|item| item.acknowledged) {
            return Urgency::Soon;
        }
        self.bytes = 0;
        Urgency::Now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(acknowledged: bool, bytes: usize) -> Item {
        Item { acknowledged, message: vec![0; bytes].into(), ..crate::tests::item(0) }
    }

    #[test]
    fn outcomes_for_a_peer_are_delayed_only_for_qos_0_below_the_byte_limit() {
        let mut delayed = Delayed::default();
        let half = [item(false, DELAYED_BYTES_MAX / 2)];
        let urgencies = [(); 3].map(|()| delayed.add(&half));
        assert_eq!(urgencies, [Urgency::Soon, Urgency::Now, Urgency::Soon]);
        assert_eq!(delayed.add(&[item(false, 1), item(true, 1)]), Urgency::Now);
    }
}
