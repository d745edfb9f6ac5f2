//! What happens to the queue of a peer, and what is to be done about it.

use spanmq_queue::Outcome;

use crate::frame::{Answer, Item};

/// Who waits for the outcome of an item.
pub trait Token {
    /// Who waits for one message of a burst.
    #[must_use]
    fn part(&self, index: usize) -> Self;
}

/// The number of a message, for simulations.
impl Token for u64 {
    fn part(&self, index: usize) -> Self {
        self + index as u64
    }
}

/// One run of a node. Only the process that has delivered an item knows it for a repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    /// The node's ID.
    pub node: u64,
    /// Its run.
    pub incarnation: u64,
}

/// What happens to a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<T> {
    /// A message or a burst for the peer; `token` is given back with its outcome. The sequence number of the
    /// item is set by the queue.
    Append {
        /// The message.
        item: Item,
        /// Who waits; none for QoS 0.
        token: Option<T>,
        /// Another node can take it as well: if the peer is unreachable and has not been sent it, it is
        /// refused with [`crate::UNREACHABLE`] instead of being kept.
        elsewhere: bool,
        /// Who waits has time, and sends on through another node if this one dies: what only the
        /// spool here holds would come behind that.
        from_link: bool,
    },
    /// The wire is up; whatever was under way is void.
    Up,
    /// The wire is down.
    Down,
    /// The next wire leads to this process; none for our own. If the last one led elsewhere, QoS 0 that
    /// was sent is given up, as it must not come twice.
    Reached(Option<Process>),
    /// The peer answered.
    Answers(Vec<Answer>),
    /// What was to be chosen for again ([`Command::ChooseAgain`]) is settled.
    Chosen(Vec<u64>),
    /// What is evicted ([`Command::ChooseEvictions`]), by number, in order.
    Evict(Vec<u64>),
    /// Everything asked to be spooled up to this sequence number is on disk.
    Spooled(u64),
    /// The spool could not be written; its items up to this number are refused.
    SpoolFailed(u64),
    /// Time went by.
    Tick,
}

/// What the shell has to do, in order. Only [`Command::Send`] has bursts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command<T> {
    /// Send these as one frame.
    Send(Vec<Item>),
    /// Write these to the spool, then report [`Event::Spooled`].
    Spool(Vec<Item>),
    /// Nothing up to this sequence number is needed in the spool any more.
    Forget(u64),
    /// Tell whoever waits.
    Done(T, Outcome),
    /// The queue, all of which is here, is about to be full: choose what is evicted, then report
    /// [`Event::Evict`].
    ChooseEvictions(Vec<Item>),
    /// Acknowledged long since and held here for members of shared groups, who do not take them any
    /// more: others are to be found, then report [`Event::Chosen`].
    ChooseAgain(Vec<Item>),
}
