//! How many messages a connection sends next, which ones it gives up, and how long it waits.
//!
//! *Invariant*: a message is given up only if it was refused alone, or cannot be sent at all.

use std::time::Duration;

use crate::reason::{Reason, ReasonWord};
use crate::retry::jittered;

/// The pause after a failure doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The longest `Retry-After` that is followed.
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Why a message will not be delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub reason: Reason,
    /// The receiver's own words. They may quote the message, so they go only into the dead letter.
    pub response: String,
}

impl Refusal {
    pub fn new(word: ReasonWord, detail: &str) -> Self {
        Self { reason: Reason::with_detail(word, detail), response: String::new() }
    }
}

/// What an attempt has shown about one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Delivered,
    /// The receiver objects to it, or to another message of its batch.
    Refused(Refusal),
    /// It was left out of the batch.
    Unsendable(Refusal),
    /// The receiver is down, or a setting is wrong. It may have asked for a pause.
    Failed(Reason, Option<Duration>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    Delivered,
    GivenUp(Refusal),
    Again,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// In the order of the verdicts.
    pub fates: Vec<Fate>,
    /// Why the connection is down, and when to try again.
    pub failure: Option<(Reason, Duration)>,
}

/// One connection of a sink.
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

    /// The most messages for the next attempt.
    pub fn batch(&self) -> usize {
        self.batch
    }

    /// A batch that does not get through is halved. That singles out a bad message, and finds the size
    /// that a slow line or a limit of the receiver allows.
    pub fn answered(&mut self, verdicts: Vec<Verdict>, random: u64) -> Decision {
        let sent = verdicts.iter().filter(|it| !matches!(it, Verdict::Unsendable(_))).count();
        let mut failure = None;
        let fate = |verdict| match verdict {
            Verdict::Delivered => Fate::Delivered,
            Verdict::Unsendable(refusal) => Fate::GivenUp(refusal),
            Verdict::Refused(refusal) if sent == 1 => Fate::GivenUp(refusal),
            Verdict::Refused(_) => Fate::Again,
            Verdict::Failed(reason, asked) => {
                failure.get_or_insert((reason, asked));
                Fate::Again
            }
        };
        let fates: Vec<_> = verdicts.into_iter().map(fate).collect();
        match fates.iter().filter(|fate| **fate == Fate::Again).count() {
            0 if fates.contains(&Fate::Delivered) => {
                self.batch = self.batch_max.min(self.batch + self.batch / 4 + 1)
            }
            0 => {}
            again => self.batch = (again / 2).max(1),
        }
        if failure.is_none() && sent > 0 {
            self.next_pause = PAUSES.0;
        }
        Decision {
            fates,
            failure: failure.map(|(reason, asked)| (reason, self.failed(asked, random))),
        }
    }

    /// Returns the pause before the next attempt.
    pub fn failed(&mut self, asked: Option<Duration>, random: u64) -> Duration {
        let pause = jittered(self.next_pause, random);
        self.next_pause = PAUSES.1.min(self.next_pause * 2);
        pause.max(asked.unwrap_or_default().min(ASKED_PAUSE_MAX))
    }
}
