//! The other end of a queue: drops repeats, keeps the answers of items whose answer got lost.

use std::ops::Range;

use rangemap::RangeMap;
use spanmq_queue::{BUSY, Outcome};

use crate::frame::{Answer, Item, push_answer};

/// Ranges kept for repeats; a sender has fewer messages than this under way (`Limits::items_max`).
const RANGES_KEPT: usize = 131_072;

/// What to do with the items of a frame.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Received {
    /// Deliver these, in order, and report each with [`Receiver::done`].
    pub deliver: Vec<Item>,
    /// Those of them that were tried before and refused as [`BUSY`], in order; some session may have
    /// them.
    pub again: Vec<u64>,
    /// Repeats whose outcome is known: answer at once.
    pub answers: Vec<Answer>,
}

/// What became of a message that has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its answer will come.
    UnderWay,
    Answered(Outcome),
}

/// The receiving side of the queue of one peer.
#[derive(Debug, Default)]
pub struct Receiver {
    stream: Option<u64>,
    next: u64,
    /// By sequence number. What is before `next` and not here is held, as nearly all is.
    states: RangeMap<u64, State>,
}

impl Receiver {
    /// Sorts a frame into new items and repeats. A stream that is not the present one starts over:
    /// the sender has lost its memory, and so its claim that these are repeats.
    pub fn items(&mut self, stream: u64, mut items: Vec<Item>) -> Received {
        if self.stream != Some(stream) {
            *self = Self { stream: Some(stream), ..Self::default() };
        }
        let (mut again, mut answers) = (Vec::new(), Vec::new());
        // New items without a gap between them are noted at once.
        let mut new = self.next..self.next;
        items.retain(|item| {
            if item.sequence != new.end {
                self.begin(std::mem::replace(&mut new, self.next..self.next));
            }
            if item.sequence >= self.next {
                self.next = item.sequences().end;
                new = if new.is_empty() { item.sequences() } else { new.start..self.next };
                return true;
            }
            // A burst is sent only once. This one is from a wire that the next has overtaken, and its
            // messages come singly on that.
            if item.rest.is_some() {
                return false;
            }
            match self.states.get(&item.sequence).copied() {
                Some(State::UnderWay) => {}
                Some(State::Answered(Outcome::Refused(BUSY))) => {
                    self.begin(item.sequences());
                    again.push(item.sequence);
                    return true;
                }
                Some(State::Answered(it)) => push_answer(&mut answers, (item.sequences(), it)),
                None => push_answer(&mut answers, (item.sequences(), Outcome::Held)),
            }
            false
        });
        self.begin(new);
        Received { deliver: items, again, answers }
    }

    fn begin(&mut self, sequences: Range<u64>) {
        self.set(sequences, State::UnderWay);
    }

    /// Notes the outcome of delivered messages. False when they belong to an earlier stream, whose
    /// answers nobody waits for.
    pub fn done(&mut self, stream: u64, (sequences, outcome): Answer) -> bool {
        if self.stream == Some(stream) {
            self.set(sequences, State::Answered(outcome));
        }
        self.stream == Some(stream)
    }

    fn set(&mut self, sequences: Range<u64>, state: State) {
        match state {
            _ if sequences.is_empty() => {}
            State::Answered(Outcome::Held) => self.states.remove(sequences),
            _ => self.states.insert(sequences, state),
        }
        while self.states.len() > RANGES_KEPT
            && let Some((oldest, _)) = self.states.first_range_value()
        {
            self.states.remove(oldest.clone());
        }
    }
}
