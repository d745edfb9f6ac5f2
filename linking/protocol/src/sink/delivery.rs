//! Turns what a receiver has said about a batch into an answer for each message.

use std::time::Duration;

use crate::reason::{Reason, ReasonWord};
use crate::send::{Answer, Protocol};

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
    /// Like `Refused`, but the receiver has said that the content is at fault, not a setting.
    Invalid(Refusal),
    /// The message could not be encoded for the receiver, and was left out of the batch.
    Unsendable(Refusal),
    /// The record's Kafka topic or partition cannot take it now, while others may work.
    Unavailable(Reason),
    /// The receiver is down, or a setting is wrong. A receiver that is only busy gives a retry delay,
    /// which may be zero.
    Failed(Reason, Option<Duration>),
}

impl Verdict {
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(it) | Self::Invalid(it) | Self::Unsendable(it) => Some(it),
            _ => None,
        }
    }
}

/// Classifies the verdicts of one batch. A refusal is about a message only if no other shares it. With
/// `has_dead_letters` it is final at once, because the message is not lost.
pub fn classify(verdicts: &[Verdict], protocol: Protocol, has_dead_letters: bool) -> Vec<Answer> {
    let count = |is: fn(&&Verdict) -> bool| verdicts.iter().filter(is).count();
    let is_shared = count(|it| matches!(it, Verdict::Refused(_) | Verdict::Invalid(_))) > 1;
    let is_alone = count(|it| !matches!(it, Verdict::Unsendable(_))) == 1;
    let answer = |verdict: &Verdict| match verdict.clone() {
        Verdict::Delivered => Answer::Delivered,
        Verdict::Refused(_) | Verdict::Invalid(_) if is_shared => Answer::Suspect(None),
        Verdict::Invalid(it) => Answer::Dropped(it.reason),
        Verdict::Refused(it) | Verdict::Unsendable(it) if has_dead_letters => {
            Answer::Dropped(it.reason)
        }
        Verdict::Refused(it) | Verdict::Unsendable(it) => Answer::Refused(it.reason),
        Verdict::Unavailable(reason) => Answer::Unavailable(reason, None),
        Verdict::Failed(reason, asked) => match protocol {
            Protocol::Http { batch_max } if may_depend_on_request(reason.word) => match asked {
                // A busy receiver gets the same batch again: smaller ones would need more requests.
                Some(_) if batch_max > 1 => Answer::Down(reason, asked),
                _ if is_alone => Answer::Unavailable(reason, asked),
                _ => Answer::Suspect(Some(reason)),
            },
            _ => Answer::Down(reason, asked),
        },
    };
    verdicts.iter().map(answer).collect()
}

/// Whether the receiver has seen the request, so that another one may fare better.
fn may_depend_on_request(word: ReasonWord) -> bool {
    use ReasonWord as W;
    matches!(
        word,
        W::HttpUnavailable
            | W::HttpDenied
            | W::HttpWrongTarget
            | W::HttpRedirected
            | W::RequestTimeout
            | W::ConnectionLost
    )
}
