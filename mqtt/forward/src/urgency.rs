//! When a receiver sends its answers.
//!
//! Nobody waits for the answer to a QoS 0 message; it only frees the peer's queue. Sending each at once
//! would wake both nodes again, so such answers wait for each other.

use std::time::Duration;

use spanmq_queue::{BUSY, Outcome};

use crate::frame::{Answer, Item};

/// The longest that an answer waits.
pub const ANSWER_DELAY: Duration = Duration::from_millis(10);
/// Answers go at once when their messages take so many bytes of the peer's queue.
const DELAYED_BYTES_MAX: usize = 64 * 1024;

/// When an answer goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// With all before it.
    Now,
    /// Within [`ANSWER_DELAY`].
    Soon,
}

impl Urgency {
    /// The urgency once the outcomes are known: a peer that is to pause must hear it now.
    #[must_use]
    pub fn given(self, outcomes: &[Answer]) -> Self {
        let is_busy = outcomes.iter().any(|(_, outcome)| *outcome == Outcome::Refused(BUSY));
        if is_busy { Self::Now } else { self }
    }
}

/// The messages that have come from one peer since the last urgent answer.
#[derive(Debug, Default)]
pub struct Delayed {
    bytes: usize,
}

impl Delayed {
    /// Adds items, and says how soon they are to be answered.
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
    fn only_answers_to_a_few_qos_0_messages_may_wait() {
        let mut delayed = Delayed::default();
        let half = [item(false, DELAYED_BYTES_MAX / 2)];
        let urgencies = [(); 3].map(|()| delayed.add(&half));
        assert_eq!(urgencies, [Urgency::Soon, Urgency::Now, Urgency::Soon]);
        assert_eq!(delayed.add(&[item(false, 1), item(true, 1)]), Urgency::Now);
    }
}
