//! A link as an ordinary MQTT client of its remote (`protocol = mqtt`).
//!
//! [`Session`] decides when to connect, what to subscribe to, what to send and what an answer means.
//! The shell speaks the packets and delivers what arrives.
//!
//! *Invariants*: a filter is recorded before it is subscribed to; a wanted topic stays subscribed
//! while one filter replaces another; every offered batch is returned exactly once.

mod machine;
mod outbox;
mod plan;
mod remote;
mod subscriptions;
#[cfg(test)]
pub(crate) mod tests;

pub use machine::Session;
pub use remote::{Remote, SessionReport};
pub use subscriptions::FILTERS_PER_PACKET;

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use spanmq_topic::TopicFilter;

use crate::message::MessageRecord;
use crate::reason::Reason;

/// Topic filters as the remote spells them.
pub type Filters = BTreeSet<String>;

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    Tick,
    Connected(Remote),
    /// The attempt failed, or the connection is gone.
    Lost(Reason),
    /// Bytes have arrived.
    Heard,
    Pong,
    /// All that this cluster wants of the remote now.
    Wanted(Vec<TopicFilter>),
    /// [`Command::Record`] is done.
    Recorded(Filters),
    /// SUBACK with its codes, or UNSUBACK.
    Answered {
        id: NonZeroU16,
        codes: Vec<u8>,
    },
    /// Messages from the buffer of one node, in order.
    Offered {
        batch: u64,
        records: Vec<MessageRecord>,
    },
    PubAck {
        id: NonZeroU16,
        code: u8,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    Connect,
    Close,
    Ping,
    /// Store in the cluster which subscriptions the session may have.
    Record(Filters),
    Subscribe {
        id: NonZeroU16,
        filters: Vec<String>,
    },
    Unsubscribe {
        id: NonZeroU16,
        filters: Vec<String>,
    },
    /// With an id at QoS 1, without at QoS 0.
    Publish {
        id: Option<NonZeroU16>,
        record: Box<MessageRecord>,
    },
    /// Answers [`Event::Offered`], with one fate for each message.
    Return {
        batch: u64,
        fates: Vec<SendResult>,
    },
    /// Something went wrong that the link's state does not show.
    Warn(Reason),
}

/// What became of an offered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendResult {
    /// To be offered again.
    Unsent,
    /// Sent without success; to be offered again.
    Unconfirmed,
    /// Done, with this reason code.
    Code(u8),
}

/// The kind of MQTT that a connection speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    V5,
    /// 3.1.1 with the top bit of the protocol level set, which stands for No Local and Retain As Published.
    Bridge,
    /// 3.1.1 as specified: a client gets its own messages back.
    Plain,
}
