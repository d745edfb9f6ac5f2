//! Decides the next batch size of a sink connection, which messages to abandon, and the retry
//! delay.
//!
//! *Invariant*: a message is abandoned only if it was refused when sent alone, or cannot be sent at
//! all.

use std::time::Duration;

use crate::reason::{Reason, ReasonWord};
use crate::retry::jittered;

/// Initial and maximum retry delay. The delay doubles with each failure.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// Upper limit for a delay requested with `Retry-After`.
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Why a message will not be delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub reason: Reason,
    /// The receiver's response text. It may quote the message, so it appears only in the dead
    /// letter.
    pub response: String,
}

impl Refusal {
    pub fn new(word: ReasonWord, detail: &str) -> Self {
        Self { reason: Reason::with_detail(word, detail), response: String::new() }
    }
}

/// The outcome of one send attempt for one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Delivered,
    /// The receiver refused this message, or another message in its batch.
    Refused(Refusal),
    /// The message could not be encoded for the receiver, and was left out of the batch.
    Unsendable(Refusal),
    /// The receiver is down, or a setting is wrong. Includes the retry delay, if the receiver
    /// requested one.
    Failed(Reason, Option<Duration>),
    /// This message's topic or partition cannot take it now, while others may work.
    Unavailable(Reason),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryResult {
    Delivered,
    GivenUp(Refusal),
    Again,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// What to do with each message of the attempted batch, in the batch's order.
    pub results: Vec<DeliveryResult>,
    /// If the attempt failed: the reason, and the delay before the next attempt.
    pub failure: Option<(Reason, Duration)>,
}

/// The batch size and retry back-off of one sink connection.
#[derive(Debug)]
pub struct Delivery {
    batch_max: usize,
    batch: usize,
    next_pause: Duration,
}

impl Delivery {
    pub fn new(batch_max: usize) -> Self {
        Self { batch_max, batch: batch_max, next_pause: PAUSES.0 }
    }

    /// Maximum number of messages for the next attempt.
    pub fn batch(&self) -> usize {
        self.batch
    }

    /// Decides each message's result after an attempt. The batch size is halved after a failure,
    /// which isolates a bad message and finds the size that a slow network or the receiver's limit
    /// allows.
    pub fn answered(&mut self, verdicts: Vec<Verdict>, random: u64) -> Decision {
        let sent = verdicts.iter().filter(|it| !matches!(it, Verdict::Unsendable(_))).count();
        let mut failure = None;
        let result = |verdict| match verdict {
            Verdict::Delivered => DeliveryResult::Delivered,
            Verdict::Unsendable(refusal) => DeliveryResult::GivenUp(refusal),
            Verdict::Refused(refusal) if sent == 1 => DeliveryResult::GivenUp(refusal),
            Verdict::Refused(_) => DeliveryResult::Again,
            Verdict::Failed(reason, asked) => {
                failure.get_or_insert((reason, asked));
                DeliveryResult::Again
            }
            Verdict::Unavailable(reason) => {
                failure.get_or_insert((reason, None));
                DeliveryResult::Again
            }
        };
        let results: Vec<_> = verdicts.into_iter().map(result).collect();
        match results.iter().filter(|result| **result == DeliveryResult::Again).count() {
            0 if results.contains(&DeliveryResult::Delivered) => {
                self.batch = self.batch_max.min(self.batch + self.batch / 4 + 1)
            }
            0 => {}
            again => self.batch = (again / 2).max(1),
        }
        if failure.is_none() && sent > 0 {
            self.next_pause = PAUSES.0;
        }
        Decision {
            results,
            failure: failure.map(|(reason, asked)| (reason, self.failed(asked, random))),
        }
    }

    /// Records a failed attempt and returns the delay before the next one.
    pub fn failed(&mut self, asked: Option<Duration>, random: u64) -> Duration {
        let pause = jittered(self.next_pause, random);
        self.next_pause = PAUSES.1.min(self.next_pause * 2);
        pause.max(asked.unwrap_or_default().min(ASKED_PAUSE_MAX))
    }
}
