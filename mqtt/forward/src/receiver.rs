//! The other end of a queue: drops repeats, keeps the answers of items whose answer got lost.

use std::collections::VecDeque;

use spanmq_queue::{BUSY, Outcome};

use crate::frame::Item;

/// Answers kept for repeats; a sender has fewer items than this under way (`Limits::items_max`).
const ANSWERS_KEPT: usize = 131_072;

/// What to do with the items of a frame.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Received {
    /// Deliver these, in order, and report each with [`Receiver::done`].
    pub deliver: Vec<Item>,
    /// Those of them that were tried before and refused as [`BUSY`]; some session may have them.
    pub again: Vec<u64>,
    /// Repeats whose outcome is known: answer at once.
    pub answers: Vec<(u64, Outcome)>,
}

/// What became of an item that comes again.
enum Known {
    Answered(Outcome),
    /// Its answer will come.
    UnderWay,
    /// There was no way to hold it then: this is a new attempt.
    Refused,
}

/// The receiving side of the queue of one peer.
#[derive(Debug, Default)]
pub struct Receiver {
    stream: Option<u64>,
    next: u64,
    /// Outcomes by sequence, in order; none = being delivered.
    answers: VecDeque<(u64, Option<Outcome>)>,
}

impl Receiver {
    /// Sorts a frame into new items and repeats. A stream that is not the present one starts over:
    /// the sender has lost its memory, and so its claim that these are repeats.
    pub fn items(&mut self, stream: u64, mut items: Vec<Item>) -> Received {
        if self.stream != Some(stream) {
            *self = Self { stream: Some(stream), ..Self::default() };
        }
        let (mut again, mut answers) = (Vec::new(), Vec::new());
        items.retain(|&Item { sequence, .. }| {
            if sequence >= self.next {
                self.note(sequence);
                return true;
            }
            match self.known(sequence) {
                Known::Refused => {
                    again.push(sequence);
                    return true;
                }
                Known::Answered(outcome) => answers.push((sequence, outcome)),
                Known::UnderWay => {}
            }
            false
        });
        Received { deliver: items, again, answers }
    }

    fn note(&mut self, sequence: u64) {
        self.next = sequence + 1;
        self.answers.push_back((sequence, None));
        if self.answers.len() > ANSWERS_KEPT {
            self.answers.pop_front();
        }
    }

    fn known(&mut self, sequence: u64) -> Known {
        let Some(outcome) = self.answer_to(sequence) else {
            // So old that it was held long ago.
            return Known::Answered(Outcome::Held);
        };
        match *outcome {
            Some(Outcome::Refused(BUSY)) => {
                *outcome = None;
                Known::Refused
            }
            Some(outcome) => Known::Answered(outcome),
            None => Known::UnderWay,
        }
    }

    /// Notes the outcome of a delivered item. False when it belongs to an earlier stream, whose
    /// answers nobody waits for.
    pub fn done(&mut self, stream: u64, sequence: u64, outcome: Outcome) -> bool {
        if self.stream != Some(stream) {
            return false;
        }
        if let Some(answer) = self.answer_to(sequence) {
            *answer = Some(outcome);
        }
        true
    }

    fn answer_to(&mut self, sequence: u64) -> Option<&mut Option<Outcome>> {
        // Without gaps, the distance from the newest item is the index.
        let behind = usize::try_from(self.next.checked_sub(sequence)?).ok()?;
        let guess = self.answers.len().wrapping_sub(behind);
        let index = match self.answers.get(guess) {
            Some((found, _)) if *found == sequence => guess,
            _ => self.answers.binary_search_by_key(&sequence, |(s, _)| *s).ok()?,
        };
        self.answers.get_mut(index).map(|(_, answer)| answer)
    }
}
