//! The delivery result of a message at each destination, and the reason code for its publisher.

use serde::{Deserialize, Serialize};
use spanmq_reason_code::ReasonCode;

/// The node is unreachable and has certainly not received the message (0x88, Server unavailable).
/// Used only for messages that another node could take instead; never sent to a publisher.
pub const UNREACHABLE: ReasonCode = ReasonCode::SERVER_UNAVAILABLE;

/// Temporary refusal (0x89, Server busy): a disk is full, or a worker is overloaded. Other nodes
/// and links keep the message and retry; a publisher gets the code from [`Outcome::for_publisher`].
pub const BUSY: ReasonCode = ReasonCode::SERVER_BUSY;

/// Temporary refusal (0x9F) to protect the reserve of a disk. It can last for days, so unlike
/// [`BUSY`] it is reported at once to a publisher that still waits.
pub const NO_SPACE: ReasonCode = ReasonCode::new(0x9F);

/// Refused by a link whose buffer is full and configured to reject new messages (0x96). Unlike a
/// full session queue, this is always reported to the publisher.
pub const REJECTED: ReasonCode = ReasonCode::MESSAGE_RATE_TOO_HIGH;

/// The message was delivered to subscribers but could not be retained (0x9A, Retain not supported).
pub const NOT_RETAINED: ReasonCode = ReasonCode::RETAIN_NOT_SUPPORTED;

/// Temporary refusal by a node that has no lease or cannot reach a majority (0x83).
pub const NO_MAJORITY: ReasonCode = ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR;

/// The message expired in a link's queue. This is not an MQTT reason code: it is never sent, and a
/// remote cannot return it.
pub const EXPIRED: ReasonCode = ReasonCode::new(0x7F);

/// The delivery result of one message at one destination. The order of the variants is part of the
/// wire format between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The destination has accepted the message and stored it as its durability mode requires.
    Held,
    /// The destination has no matching subscriber.
    NoSubscribers,
    /// Refused with this reason code, which is reported to the publisher: 0x97 if a subscriber's
    /// queue is full, [`BUSY`], [`NOT_RETAINED`] and others.
    Refused(ReasonCode),
}

impl Outcome {
    /// Whether a retry would give the same result: held, no subscribers, expired, an invalid topic
    /// (0x90), too large (0x95), over a quota (0x97), unreadable (0x99), [`REJECTED`] or
    /// [`NOT_RETAINED`]. Other refusals are temporary, as from a node that has no lease, is stopping or
    /// is [`BUSY`].
    #[must_use]
    #[inline]
    pub fn is_final(self) -> bool {
        match self {
            Self::Held | Self::NoSubscribers => true,
            Self::Refused(code) => matches!(
                code,
                EXPIRED
                    | ReasonCode::TOPIC_NAME_INVALID
                    | ReasonCode::PACKET_TOO_LARGE
                    | ReasonCode::QUOTA_EXCEEDED
                    | ReasonCode::PAYLOAD_FORMAT_INVALID
                    | REJECTED
                    | NOT_RETAINED
            ),
        }
    }

    /// Maps [`BUSY`], [`NO_SPACE`], [`REJECTED`] and [`NOT_RETAINED`], whose reason codes are not
    /// allowed in a PUBACK, to Quota exceeded.
    #[must_use]
    #[inline]
    pub fn for_publisher(self) -> Self {
        match self {
            Self::Refused(BUSY | NO_SPACE | REJECTED | NOT_RETAINED) => {
                Self::Refused(ReasonCode::QUOTA_EXCEEDED)
            }
            other => other,
        }
    }
}

/// The outcomes of a batch of messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcomes {
    /// All messages have the same outcome, which is the usual case.
    All(Outcome),
    /// One outcome per message, in batch order.
    Each(Vec<Outcome>),
}

impl Outcomes {
    /// The outcome of the message at `index`.
    #[must_use]
    #[inline]
    pub fn get(&self, index: usize) -> Outcome {
        match self {
            Self::All(outcome) => *outcome,
            Self::Each(each) => {
                each.get(index).copied().unwrap_or(Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR))
            }
        }
    }
}

impl From<Vec<Outcome>> for Outcomes {
    fn from(each: Vec<Outcome>) -> Self {
        let first = each.first().copied().unwrap_or(Outcome::Held);
        if each.iter().all(|it| *it == first) { Self::All(first) } else { Self::Each(each) }
    }
}
