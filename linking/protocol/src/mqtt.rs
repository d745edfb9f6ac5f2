//! A link as an ordinary MQTT client of its remote (`protocol = mqtt`).
//!
//! [`Session`] decides when to connect, what to subscribe to and send, and how to handle responses.
//! The I/O layer encodes and decodes the packets and delivers incoming messages.
//!
//! *Invariants*: a filter is recorded in the cluster before it is subscribed to; a wanted topic
//! stays subscribed while one filter replaces another; a node's messages are sent in the order of
//! its stream.

mod aliases;
mod denials;
mod echoes;
mod intake;
mod machine;
mod outbox;
mod plan;
mod remote;
mod state_topic;
mod streams;
mod subscriptions;
#[cfg(test)]
pub(crate) mod tests;

pub use crate::config::Variant;
pub use aliases::{Alias, Aliases};
pub use echoes::Echoes;
pub use intake::Intake;
pub use machine::Session;
pub use remote::{Remote, SessionReport};
pub use state_topic::STATE_DOWN;
pub use streams::{Allowance, Offer, Offered, Receipt, SendResult, UNSENT_BYTES_MAX};
pub use subscriptions::FILTERS_PER_PACKET;

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Instant;

use spanmq_reason_code::ReasonCode;
use spanmq_topic::TopicFilter;

use crate::forward::ClassTag;
use crate::line::Progress;
use crate::message::MessageRecord;
use crate::reason::Reason;

/// User property that marks a CONNECT as coming from an MQTT link. A SpanMQ remote then allows that
/// client more unacknowledged messages in flight.
pub const LINK_PROPERTY: &str = "spanmq-link";
/// CONNACK user property for any link. Its value is `ID/COUNT`: the node's ID and the cluster's
/// size.
pub const NODE_PROPERTY: &str = "spanmq-node";

/// A set of topic filters, with the remote prefix applied.
pub type Filters = BTreeSet<String>;

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    Tick,
    Connected(Remote),
    /// The connection attempt failed, or the connection was lost.
    Lost(Reason),
    Progress(Progress),
    /// The socket can accept `send_capacity` more bytes. Since the last such event, TCP has
    /// acknowledged `departed` of the QoS 0 messages that were sent with `is_tracked`.
    Line {
        send_capacity: usize,
        departed: usize,
    },
    Pong,
    /// The filters that this cluster wants from the remote as of the given time; `None` if
    /// unchanged.
    Wanted(Instant, Option<Vec<TopicFilter>>),
    /// A [`Command::Record`] has completed: the replicated state now lists these filters as
    /// possibly subscribed at the remote.
    Recorded(Filters),
    /// A SUBACK with its reason codes, or an UNSUBACK, has arrived.
    Answered {
        id: NonZeroU16,
        codes: Vec<ReasonCode>,
    },
    PubAck {
        id: NonZeroU16,
        code: ReasonCode,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    Connect,
    Close,
    Ping,
    /// Store in the replicated state the filters that the remote session may be subscribed to.
    Record(Filters),
    Subscribe {
        id: NonZeroU16,
        filters: Vec<String>,
    },
    Unsubscribe {
        id: NonZeroU16,
        filters: Vec<String>,
    },
    /// Send a PUBLISH: at QoS 1 if it has a packet ID, otherwise at QoS 0.
    Publish {
        id: Option<NonZeroU16>,
        record: Box<MessageRecord>,
        class: ClassTag,
        /// Whether to report the TCP acknowledgement of this message in [`Event::Line`].
        is_tracked: bool,
    },
    /// Report a problem that is not visible in the link's connection state.
    Warn(Reason),
}
