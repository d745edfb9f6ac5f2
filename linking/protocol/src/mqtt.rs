//! A link as an ordinary MQTT client of its remote (`protocol = mqtt`).
//!
//! [`Session`] decides when to connect, what to subscribe to, what to send and what an answer means.
//! The shell speaks the packets and delivers what arrives.
//!
//! *Invariants*: a filter is recorded before it is subscribed to; a wanted topic stays subscribed
//! while one filter replaces another; the messages of a node leave in the order of its stream.

mod aliases;
mod denials;
mod echoes;
mod intake;
mod machine;
mod outbox;
mod plan;
mod remote;
mod streams;
mod subscriptions;
#[cfg(test)]
pub(crate) mod tests;

pub use aliases::{Alias, Aliases};
pub use echoes::Echoes;
pub use intake::Intake;
pub use machine::Session;
pub use remote::{Remote, SessionReport};
pub use streams::{Allowance, Offer, Offered, Receipt, SendResult, UNSENT_BYTES_MAX};
pub use subscriptions::FILTERS_PER_PACKET;

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Instant;

use spanmq_topic::TopicFilter;

use crate::forward::ClassTag;
use crate::line::Progress;
use crate::message::MessageRecord;
use crate::reason::Reason;

/// User property in the CONNECT of an MQTT link. A SpanMQ remote then allows it a larger window.
pub const LINK_PROPERTY: &str = "spanmq-link";
/// User property in the CONNACK for any link: `ID/COUNT`, the node and the size of its cluster.
pub const NODE_PROPERTY: &str = "spanmq-node";

/// Topic filters as the remote spells them.
pub type Filters = BTreeSet<String>;

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    Tick,
    Connected(Remote),
    /// The attempt failed, or the connection is gone.
    Lost(Reason),
    Progress(Progress),
    /// The line takes `room` bytes, and TCP has acknowledged the next `departed` tracked messages.
    Line {
        room: usize,
        departed: usize,
    },
    Pong,
    /// What this cluster wanted of the remote at that time, if it has changed.
    Wanted(Instant, Option<Vec<TopicFilter>>),
    /// [`Command::Record`] is done.
    Recorded(Filters),
    /// SUBACK with its codes, or UNSUBACK.
    Answered {
        id: NonZeroU16,
        codes: Vec<u8>,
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
        class: ClassTag,
        /// It is to be counted in [`Event::Line`].
        is_tracked: bool,
    },
    /// Something went wrong that the link's state does not show.
    Warn(Reason),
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
