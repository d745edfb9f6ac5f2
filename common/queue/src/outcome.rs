//! What became of a message at its destinations, and what its publisher is told of that.

use serde::{Deserialize, Serialize};

const QUOTA_EXCEEDED: u8 = 0x97;

/// Refused, as the node is unreachable and has certainly not got the message (0x88, Server unavailable).
/// Only for messages that another node could take; no publisher is told.
pub const UNREACHABLE: u8 = 0x88;

/// Refused for now (0x89, Server busy): a disk is full, or a worker has too much to do. Other nodes and
/// links keep the message and offer it again; a publisher is told [`Outcome::for_publisher`].
pub const BUSY: u8 = 0x89;

/// Refused by a link that is set to refuse what it has no room for (0x96): unlike a full queue of a
/// session, publishers always hear of it.
pub const REJECTED: u8 = 0x96;

/// Whoever is subscribed has it, but it could not be retained (0x9A, Retain not supported).
pub const NOT_RETAINED: u8 = 0x9A;

/// Larger than the destination accepts (0x95, Packet too large).
pub const TOO_LARGE: u8 = 0x95;

/// It expired in a link's queue. This is no MQTT code: it is never sent, and no remote can refuse with it.
pub const EXPIRED: u8 = 0x7F;

/// What became of one message at one destination. The order of the variants is part of the wire
/// format between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The destination holds it at its durability mode.
    Held,
    /// Nobody there wants it.
    NoSubscribers,
    /// Refused with this reason code; the publisher is told. 0x97: the queue of somebody who wants it
    /// is full. [`BUSY`], [`NOT_RETAINED`], ….
    Refused(u8),
}

impl Outcome {
    /// Whether trying again later would end the same: it is held, unwanted, expired, too large (0x95),
    /// beyond a quota (0x97), unreadable (0x99), [`REJECTED`] or [`NOT_RETAINED`]. The rest passes: no
    /// lease, a node that stops or is [`BUSY`].
    #[must_use]
    #[inline]
    pub fn is_final(self) -> bool {
        let passes = |code| !matches!(code, 0x95..=0x97 | 0x99 | NOT_RETAINED | EXPIRED);
        !matches!(self, Self::Refused(code) if passes(code))
    }

    /// In codes that PUBACK has: [`BUSY`], [`REJECTED`] and [`NOT_RETAINED`] are Quota exceeded there.
    #[must_use]
    #[inline]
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
    #[inline]
    pub fn get(&self, index: usize) -> Outcome {
        match self {
            Self::All(outcome) => *outcome,
            Self::Each(each) => each.get(index).copied().unwrap_or(Outcome::Refused(0x80)),
        }
    }
}

impl From<Vec<Outcome>> for Outcomes {
    fn from(each: Vec<Outcome>) -> Self {
        let first = each.first().copied().unwrap_or(Outcome::Held);
        if each.iter().all(|it| *it == first) { Self::All(first) } else { Self::Each(each) }
    }
}
