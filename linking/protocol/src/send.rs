//! The send engine of all kinds of link: which buffered message goes next, and what becomes of it
//! after the remote's answer (decision 54).
//!
//! A protocol only encodes messages, sends them, and classifies each answer as an [`Answer`]. The
//! buffer holds the messages and decides priorities. The [`Engine`] knows them by sequence number.
//!
//! *Invariants*:
//! - An answer that can be retried never drops a message.
//! - A refused message is dropped only if it is refused again after the remote has accepted another.
//! - A message that waits for a retry holds back only later messages of its own publisher.
//! - Once the remote is known to refuse single messages, no run of them holds back a later one for
//!   longer than it takes to send them.
//! - A run of failing publishers does not hold back a healthy one that writes after them.
//! - While everything fails, the number of attempts per second is bounded, whatever the backlog.

mod backoff;
mod engine;
#[cfg(test)]
mod tests;
mod wait;

use std::time::{Duration, Instant};

use spanmq_reason_code::ReasonCode;

use crate::reason::{Reason, ReasonWord};

pub use backoff::Backoff;
pub use engine::{Engine, Turn};

/// How long an MQTT message must fail before its publisher's other topics overtake it. Until then the publisher's
/// order holds across topics, which Sparkplug needs.
const WHOLE_PUBLISHER_FOR: Duration = Duration::from_secs(5);

/// What the engine must know about a protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Cluster links and MQTT links: many messages in flight, and no answer for QoS 0.
    Mqtt,
    /// One batch in flight, with one answer for all its messages.
    Http { batch_max: usize },
    /// One batch in flight, with one answer for each partition.
    Kafka { batch_max: usize },
}

impl Protocol {
    fn batch_max(self) -> Option<usize> {
        match self {
            Self::Mqtt => None,
            Self::Http { batch_max } | Self::Kafka { batch_max } => Some(batch_max),
        }
    }

    /// Whether the remote answers a message, given whether it has QoS 0.
    pub fn confirms(self, is_qos0: bool) -> bool {
        !is_qos0 || self != Self::Mqtt
    }
}

/// What became of one attempt to send a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Delivered,
    /// A QoS 0 message was written to a socket. The protocol counts it when TCP acknowledges it.
    Written,
    Expired,
    /// The message was taken from the buffer, but not sent.
    Unsent,
    /// The connection ended before the answer.
    Unanswered,
    /// The remote takes no message now. The duration is the pause that it asked for.
    Down(Reason, Option<Duration>),
    /// The remote cannot take this message now, but perhaps others.
    Unavailable(Reason, Option<Duration>),
    /// A permanent refusal. It may be about this message, or the result of a wrong setting.
    Refused(Reason),
    /// The batch was refused or has failed, perhaps because of another of its messages. A failure has
    /// a reason, and is followed by a pause.
    Suspect(Option<Reason>),
    /// The message must not be sent again.
    Dropped(Reason),
}

impl Answer {
    /// Classifies the reason code of a PUBACK. `word` is the reason to report for a refusal.
    pub fn of_puback(code: ReasonCode, word: ReasonWord) -> Self {
        let reason = |word| Reason::with_detail(word, &format!("reason code 0x{code:02X}"));
        match code {
            _ if !code.is_failure() => Self::Delivered,
            ReasonCode::QUOTA_EXCEEDED => {
                Self::Unavailable(reason(ReasonWord::QuotaExceeded), None)
            }
            _ if is_temporary(code) => Self::Unavailable(reason(word), None),
            ReasonCode::PACKET_TOO_LARGE => Self::Refused(ReasonWord::PacketTooLarge.into()),
            _ => Self::Refused(reason(word)),
        }
    }
}

/// Whether a message that was refused with this code of a PUBACK may succeed later.
pub(crate) fn is_temporary(code: ReasonCode) -> bool {
    matches!(
        code,
        ReasonCode::UNSPECIFIED_ERROR
            | ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR
            | ReasonCode::PACKET_IDENTIFIER_IN_USE
            | ReasonCode::QUOTA_EXCEEDED
    )
}

/// A buffered message that is next in line for a connection.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    pub seq: u64,
    /// Messages of one lane are sent in order of `seq`: those of one publisher in one class.
    pub lane: u64,
    pub is_qos0: bool,
}

/// What the failure of a message may be about, besides its publisher.
#[derive(Debug, Clone, Copy, Default)]
pub struct Hashes {
    /// Its topic, URL or partition key.
    pub target: u64,
    pub topic: u64,
}

/// What to do with a [`Candidate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Send it. The flag says that it has failed before, so later messages may have overtaken it.
    Send { has_failed: bool },
    /// Skip it, until [`Changes::requeued`] names it.
    Park,
    /// Leave it next in line.
    Stop,
}

/// How a message leaves the buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    Delivered,
    Written,
    Expired,
    GivenUp(Reason),
}

/// What the buffer must do after a step of the engine, in the order of the fields.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Messages that were in flight, and now wait outside the line.
    pub parked: Vec<u64>,
    /// Messages to put back in line, at the place of their sequence number.
    pub requeued: Vec<u64>,
    pub finished: Vec<(u64, Fate)>,
    /// For each delivered message that the remote has confirmed, the time since its first attempt.
    pub latencies: Vec<Duration>,
    /// Number of messages that were sent, and must be sent again.
    pub retried: u64,
    /// Whether other connections may have something to send now.
    pub wakes: bool,
}

/// Messages of one publisher that wait for a retry, as shown to an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stuck {
    /// Identifies these messages for [`Engine::discard`].
    pub id: u64,
    /// The sequence number of the oldest.
    pub first: u64,
    /// The highest sequence number of those that are not in flight.
    pub last: u64,
    pub messages: usize,
    pub since: Instant,
    pub attempts: u32,
    pub reason: Reason,
}

/// Which messages of a [`Stuck`] entry to discard, beginning with the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Discard {
    /// The [`Stuck::last`] that the operator has seen. Later messages stay.
    pub through: u64,
    /// The maximum number. It is needed too, because each class numbers its own messages.
    pub limit: usize,
}
