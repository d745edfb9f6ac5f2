//! The receiving end of a peer's queue. Drops duplicates, and remembers outcomes so that a lost
//! answer can be sent again.

use std::ops::Range;

use rangemap::RangeMap;
use spanmq_queue::{BUSY, NO_SPACE, Outcome};

use crate::frame::{Item, RangeOutcome, push_answer};
use crate::pass::Pass;

/// Maximum number of sequence number ranges whose delivery state is kept, to answer duplicates. It
/// exceeds the number of messages that a sender can have in flight (`Limits::items_max`).
const RANGES_KEPT: usize = 131_072;

/// What to do with the items of a frame.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Received {
    /// Items to deliver, in order. Report the outcome of each with [`Receiver::done`].
    pub deliver: Vec<Item>,
    /// Sequence numbers of the items in `deliver` that are retries after a [`BUSY`] refusal, in
    /// order. Some sessions may already have these messages.
    pub again: Vec<u64>,
    /// Answers to send immediately: for duplicates whose outcome is known, and for items that must wait
    /// for a refused one.
    pub answers: Vec<RangeOutcome>,
}

/// The delivery state of a received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Delivery is in progress, and the answer will follow.
    InProgress,
    Answered(Outcome),
    /// It was refused without being delivered, to keep the order.
    Deferred,
}

/// The receiving side of the queue of one peer.
#[derive(Debug, Default)]
pub struct Receiver {
    stream: Option<u64>,
    next: u64,
    /// Delivery states by sequence number. A number below `next` without an entry was accepted
    /// (`Held`); that outcome is not stored because it is by far the most common.
    states: RangeMap<u64, State>,
}

impl Receiver {
    /// Sorts the items of a frame into new ones and duplicates. A different `stream` resets the
    /// receiver: the sender has lost its state, so earlier sequence numbers no longer apply.
    /// `pass` belongs to the wire on which the frame has arrived.
    pub fn items(&mut self, pass: &mut Pass, stream: u64, mut items: Vec<Item>) -> Received {
        if self.stream != Some(stream) {
            *self = Self { stream: Some(stream), ..Self::default() };
        }
        pass.advance(stream, &items);
        let (mut again, mut answers) = (Vec::new(), Vec::new());
        // Record each run of consecutive new items as one range.
        let mut new = self.next..self.next;
        items.retain(|item| {
            if pass.is_outdated {
                return false;
            }
            if item.sequence != new.end {
                self.begin(std::mem::replace(&mut new, self.next..self.next));
            }
            if item.sequence >= self.next {
                self.next = item.sequences().end;
                if pass.defers(item, |it| self.is_settled(it)) {
                    self.begin(std::mem::replace(&mut new, self.next..self.next));
                    self.set(item.sequences(), State::Deferred);
                    push_answer(&mut answers, (item.sequences(), Outcome::Refused(BUSY)));
                    return false;
                }
                new = if new.is_empty() { item.sequences() } else { new.start..self.next };
                return true;
            }
            // Drop a burst that is not new: bursts are never resent, so it arrived late on an old
            // connection. The sender resends it singly on the new one, with all that follows.
            if item.rest.is_some() {
                pass.is_outdated = true;
                return false;
            }
            match self.states.get(&item.sequence).copied() {
                Some(State::InProgress) => pass.skip(item),
                Some(
                    state @ (State::Deferred | State::Answered(Outcome::Refused(BUSY | NO_SPACE))),
                ) => {
                    if !pass.defers(item, |it| self.is_settled(it)) {
                        self.begin(item.sequences());
                        again.extend((state != State::Deferred).then_some(item.sequence));
                        return true;
                    }
                    push_answer(&mut answers, (item.sequences(), Outcome::Refused(BUSY)));
                }
                Some(State::Answered(it)) => push_answer(&mut answers, (item.sequences(), it)),
                None => push_answer(&mut answers, (item.sequences(), Outcome::Held)),
            }
            false
        });
        self.begin(new);
        Received { deliver: items, again, answers }
    }

    /// Whether a received message has an outcome after which it is not delivered again.
    fn is_settled(&self, sequence: u64) -> bool {
        match self.states.get(&sequence) {
            Some(State::InProgress | State::Deferred) => false,
            Some(State::Answered(outcome)) => {
                !matches!(*outcome, Outcome::Refused(BUSY | NO_SPACE))
            }
            None => true,
        }
    }

    fn begin(&mut self, sequences: Range<u64>) {
        self.set(sequences, State::InProgress);
    }

    /// Records the outcome of delivered messages. Returns false if they belong to an earlier
    /// stream, which needs no answer.
    pub fn done(&mut self, stream: u64, (sequences, outcome): RangeOutcome) -> bool {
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
