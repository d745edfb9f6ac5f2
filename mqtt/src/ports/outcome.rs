//! What became of a message at its destinations, and what its publisher is told of that.

use spanmq_session::Overflow;
use spanmq_session::reason::QUOTA_EXCEEDED;

/// Refused, as the node is unreachable and has certainly not got the message (0x88, Server unavailable).
/// Only for [`Forward::elsewhere`](crate::ports::Forward::elsewhere); no publisher is told.
pub const AWAY: u8 = 0x88;

/// Refused for now (0x89, Server busy): a disk is full, or a worker has too much to do. Other nodes and
/// links keep the message and offer it again; a publisher is told [`Outcome::for_publisher`].
pub const BUSY: u8 = 0x89;

/// Refused by a link that is set to refuse what it has no room for (0x96): unlike a full queue of a
/// session, publishers always hear of it.
pub const REJECTED: u8 = 0x96;

/// Whoever is subscribed has it, but it could not be retained (0x9A, Retain not supported).
pub const NOT_RETAINED: u8 = 0x9A;

/// What became of one message at one destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The destination holds it at its durability mode.
    Held,
    /// Nobody there wants it.
    NoSubscribers,
    /// Refused with this reason code; the publisher is told. 0x97: the queue of somebody who wants it
    /// is full; see [`Outcome::despite_full_queues`]. [`BUSY`], [`NOT_RETAINED`], ….
    Refused(u8),
}

impl Outcome {
    /// Whether trying again later would end the same: it is held, unwanted, too large (0x95),
    /// beyond a quota (0x97), unreadable (0x99), [`REJECTED`] or [`NOT_RETAINED`]. The rest passes: no
    /// lease, a node that stops or is [`BUSY`].
    #[must_use]
    pub fn is_final(self) -> bool {
        let passes = |code| !matches!(code, 0x95..=0x97 | 0x99 | NOT_RETAINED);
        !matches!(self, Self::Refused(code) if passes(code))
    }

    /// Where the oldest gives way, somebody's full queue is nothing that a publisher has to do with:
    /// what did not find room is lost to that one, who counts it, and held for all others.
    #[must_use]
    pub fn despite_full_queues(self, overflow: Overflow) -> Self {
        let ignored = overflow == Overflow::DropOldest && self == Self::Refused(QUOTA_EXCEEDED);
        if ignored { Self::Held } else { self }
    }

    /// In codes that PUBACK has: [`BUSY`], [`REJECTED`] and [`NOT_RETAINED`] are Quota exceeded there.
    #[must_use]
    pub fn for_publisher(self) -> Self {
        match self {
            Self::Refused(BUSY | REJECTED | NOT_RETAINED) => Self::Refused(QUOTA_EXCEEDED),
            other => other,
        }
    }
}

/// The answer to a batch of messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcomes {
    /// The same for all of them, the usual case.
    All(Outcome),
    /// One each, in the order of the batch.
    Each(Vec<Outcome>),
}

impl Outcomes {
    /// The outcome of the message at `index`.
    #[must_use]
    pub fn get(&self, index: usize) -> Outcome {
        match self {
            Self::All(outcome) => *outcome,
            Self::Each(each) => each.get(index).copied().unwrap_or(Outcome::Refused(0x80)),
        }
    }

    /// Each outcome changed in the same way.
    #[must_use]
    pub fn map(self, change: impl Fn(Outcome) -> Outcome) -> Self {
        match self {
            Self::All(outcome) => Self::All(change(outcome)),
            Self::Each(each) => Self::Each(each.into_iter().map(change).collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publisher_hears_of_full_queues_only_where_these_refuse() {
        let full = Outcome::Refused(QUOTA_EXCEEDED);
        assert_eq!(full.despite_full_queues(Overflow::DropOldest), Outcome::Held);
        assert_eq!(full.despite_full_queues(Overflow::DropNewest), full);
        let busy = Outcome::Refused(BUSY).despite_full_queues(Overflow::DropOldest);
        assert_eq!(busy.for_publisher(), full, "a full disk refuses");
    }
}
