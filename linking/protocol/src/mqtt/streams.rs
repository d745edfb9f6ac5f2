//! Queues the messages that the nodes offer to the runner, the node that holds an MQTT link's
//! connection, and collects their results.
//!
//! Each node offers its buffer as a numbered stream, without waiting for results. A stream ends
//! with the connection. The node then starts a new stream with all messages that have no result,
//! which preserves their order. Higher-priority messages are sent first, within and across streams.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use spanmq_reason_code::ReasonCode;

use crate::config::PRIORITIES;
use crate::forward::ClassTag;
use crate::forward::window::Window;
use crate::line::LineReport;
use crate::message::MessageRecord;
use crate::reason::{Reason, ReasonWord};
use crate::send::Answer;

/// Maximum number of concurrent message streams to the node that holds the link's connection. Each
/// sending node has one stream.
const STREAMS_MAX: usize = 256;
/// A node stops passing messages to the node that holds the link's connection once this many of its
/// bytes wait there unsent. Links with classes or a cap use a different limit.
pub const UNSENT_BYTES_MAX: usize = 256 * 1024;
/// Estimated overhead per message, besides its topic and payload.
const MESSAGE_BYTES: usize = 8;

/// The next batch of buffered messages that a node passes to the node that holds the link's
/// connection. A batch without messages only polls for the results of earlier ones.
#[derive(Debug, Clone, PartialEq)]
pub struct Offer {
    pub node: u64,
    pub stream: u64,
    /// Sequence number of the batch's first message. If it does not follow the node's previous
    /// batch, that node's stream of messages is ended.
    pub first: u64,
    /// The messages of the batch. An element is `None` for a buffered record that could not be
    /// decoded.
    pub messages: Vec<Option<Offered>>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Offered {
    pub record: MessageRecord,
    pub expires_at: Option<Instant>,
    pub class: ClassTag,
}

/// The current limits on how much data the nodes may pass to the node that holds the link's
/// connection.
#[derive(Debug, Clone, Copy)]
pub struct Allowance {
    /// A node stops passing on messages of a priority once this many of its bytes, of that priority
    /// or higher, wait unsent at the link's connection.
    pub unsent_bytes: usize,
    /// Bytes that the link's cap still allows per day or month; `None` if the volume is unlimited.
    pub volume: Option<usize>,
}

/// The reply to an [`Offer`], a batch of messages that a node passed to the node that holds the
/// link's connection.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// The send results of the node's messages since the previous reply, each with its message's
    /// sequence number.
    pub results: Vec<(u64, SendResult)>,
    /// Whether the node may continue its stream of messages. If false, the stream has ended, and
    /// its messages without a result may or may not have been sent to the remote.
    pub is_open: bool,
    /// How many bytes the node may pass to the link's connection in its next batch, indexed by
    /// priority.
    pub room: [usize; PRIORITIES],
    /// How many more bytes the node may pass to the link's connection from the classes that count
    /// towards the cap's volume; `None` if the volume is unlimited.
    pub volume: Option<usize>,
    /// Number of the asking node's messages that are still queued on the node that holds the link's
    /// connection.
    pub unsent: usize,
    pub line: LineReport,
}

/// What became of a message that a node passed to the link's connection for sending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendResult {
    /// Not sent to the remote; the node that buffers the message must submit it again.
    Unsent,
    /// Sent to the remote but not acknowledged; the node that buffers the message must submit it
    /// again.
    Unconfirmed,
    /// The remote's reason code.
    Code(ReasonCode),
    Expired,
    /// The remote has acknowledged later messages, but not this one.
    Ignored,
    /// Not sent, because MQTT does not allow its topic.
    Unsendable,
    /// The remote has twice read messages and acknowledged none.
    Unanswered,
    /// Sent at QoS 0, because the remote never acknowledges this topic.
    Demoted,
    /// The remote closes the connection each time that it gets the message.
    HungUp,
}

impl SendResult {
    /// Classifies the result of a message for the send engine.
    pub fn answer(self, is_qos0: bool) -> Answer {
        let unacknowledged = || ReasonWord::PublishUnacknowledged.into();
        match self {
            Self::Unsent => Answer::Unsent,
            Self::Unconfirmed if is_qos0 => Answer::Dropped(ReasonWord::ConnectionLost.into()),
            Self::Unconfirmed => Answer::Unanswered,
            Self::Expired => Answer::Expired,
            Self::Ignored => Answer::Refused(unacknowledged()),
            Self::Unsendable => {
                let detail = "MQTT does not allow its topic";
                Answer::Dropped(Reason::with_detail(ReasonWord::MessageUnsendable, detail))
            }
            Self::Unanswered => Answer::Unavailable(unacknowledged(), None),
            Self::Demoted => Answer::Dropped(unacknowledged()),
            Self::HungUp => {
                let detail = "it closes the connection each time";
                Answer::Refused(Reason::with_detail(ReasonWord::PublishRefused, detail))
            }
            Self::Code(code) => Answer::of_puback(code, ReasonWord::PublishRefused),
        }
    }
}

/// Identifies a message that a node passed to the link's connection, so that its result can be
/// returned to that node.
#[derive(Debug, Clone, Copy)]
pub(super) struct MessageRef {
    node: u64,
    stream: u64,
    number: u64,
    level: usize,
}

#[derive(Debug, Default)]
struct Stream {
    id: u64,
    next: u64,
    is_open: bool,
    /// Unsent messages with their sequence numbers, highest priority first.
    unsent: VecDeque<(u64, Offered)>,
    /// Total size of the unsent messages, indexed by priority.
    unsent_bytes: [usize; PRIORITIES],
    results: Vec<(u64, SendResult)>,
}

#[derive(Debug, Default)]
pub(super) struct Streams {
    by_node: BTreeMap<u64, Stream>,
    /// The node whose message was sent last, for round-robin among the nodes.
    last: u64,
    pub(super) has_classes: bool,
    /// The number of messages that were taken and have no result yet, indexed by priority.
    taken: [usize; PRIORITIES],
}

/// Approximate size of a message on the network, in bytes.
pub(super) fn estimated_bytes(record: &MessageRecord) -> usize {
    MESSAGE_BYTES + record.topic.len() + record.payload.len()
}

impl Offered {
    fn level(&self) -> usize {
        usize::from(self.class.priority).min(PRIORITIES - 1)
    }
}

impl Streams {
    pub(super) fn offer(&mut self, offer: Offer, is_up: bool) -> Receipt {
        let Offer { node, stream: id, first, messages } = offer;
        let known = self.by_node.get(&node).map(|stream| stream.id);
        if first == 0 && known != Some(id) && (known.is_some() || self.by_node.len() < STREAMS_MAX)
        {
            self.by_node.insert(node, Stream { id, is_open: is_up, ..Stream::default() });
        }
        let stream = self.by_node.get_mut(&node).filter(|stream| stream.id == id);
        let numbered = messages.into_iter().zip(first..);
        match stream {
            Some(stream) if stream.is_open && stream.next == first => {
                numbered.for_each(|(message, number)| stream.push(number, message));
                Receipt { is_open: true, ..Receipt::default() }
            }
            stream => {
                let ended = stream.map(std::mem::take);
                self.by_node.retain(|of, _| *of != node || ended.is_none());
                let mut results = ended.map(|mut it| it.end()).unwrap_or_default();
                results.extend(numbered.map(|(_, number)| (number, SendResult::Unsent)));
                Receipt { results, ..Receipt::default() }
            }
        }
    }

    /// Completes the reply to a node's batch of messages: adds the new send results, and how many
    /// more bytes the node may submit.
    pub(super) fn collect(&mut self, node: u64, allowance: Allowance, receipt: &mut Receipt) {
        let unsent = || self.by_node.values().flat_map(|stream| stream.unsent_bytes).sum();
        receipt.volume = allowance.volume.map(|left| left.saturating_sub(unsent()));
        if let Some(stream) = self.by_node.get_mut(&node).filter(|_| receipt.is_open) {
            receipt.results = std::mem::take(&mut stream.results);
            let ahead = |priority| stream.unsent_bytes[priority..].iter().sum();
            receipt.room =
                std::array::from_fn(|it| allowance.unsent_bytes.saturating_sub(ahead(it)));
            receipt.unsent = stream.unsent.len();
        }
    }

    /// Returns the next message to send and its node: highest priority first, then round-robin by
    /// node. The backlog of a `live_first` class waits for that class's new messages on other nodes.
    pub(super) fn peek(&self) -> Option<(u64, &Offered)> {
        let heads =
            self.by_node.iter().filter_map(|(node, it)| Some((*node, &it.unsent.front()?.1)));
        let waits = |class: ClassTag| {
            let live = ClassTag { is_deferred: false, ..class };
            class.is_deferred && heads.clone().any(|(_, other)| other.class == live)
        };
        let ready = heads.clone().filter(|(_, head)| !waits(head.class));
        ready.min_by_key(|(node, head)| (Reverse(head.class.priority), *node <= self.last))
    }

    /// `message` may be sent while fewer than this many messages are unacknowledged.
    pub(super) fn window_for(&self, message: &Offered, window: Window) -> usize {
        let outranked = || self.taken[..message.level()].iter().filter(|it| **it > 0).count();
        if self.has_classes { window.size_above(outranked()) } else { window.size() }
    }

    pub(super) fn take(&mut self, node: u64) -> Option<(MessageRef, Offered)> {
        let stream = self.by_node.get_mut(&node)?;
        let (number, message) = stream.unsent.pop_front()?;
        let level = message.level();
        stream.unsent_bytes[level] -= estimated_bytes(&message.record);
        self.taken[level] += 1;
        self.last = node;
        Some((MessageRef { node, stream: stream.id, number, level }, message))
    }

    pub(super) fn settle(&mut self, place: MessageRef, result: SendResult) {
        self.taken[place.level] = self.taken[place.level].saturating_sub(1);
        if let Some(stream) = self.by_node.get_mut(&place.node).filter(|it| it.id == place.stream) {
            stream.results.push((place.number, result));
        }
    }

    /// Ends every node's stream of messages after the link has disconnected. The send results are
    /// kept until the nodes collect them.
    pub(super) fn end(&mut self) {
        self.taken = [0; PRIORITIES];
        self.by_node.values_mut().for_each(|stream| stream.results = stream.end());
    }
}

impl Stream {
    fn push(&mut self, number: u64, message: Option<Offered>) {
        self.next = number + 1;
        match message {
            None => {
                self.results.push((number, SendResult::Code(ReasonCode::PAYLOAD_FORMAT_INVALID)))
            }
            Some(message) => {
                let level = message.level();
                self.unsent_bytes[level] += estimated_bytes(&message.record);
                let behind = self.unsent.iter().rposition(|(_, it)| it.level() >= level);
                self.unsent.insert(behind.map_or(0, |at| at + 1), (number, message));
            }
        }
    }

    /// Closes one node's stream of messages and returns all their send results, with `Unsent` for
    /// those still queued.
    fn end(&mut self) -> Vec<(u64, SendResult)> {
        (self.is_open, self.unsent_bytes) = (false, [0; PRIORITIES]);
        let unsent = self.unsent.drain(..).map(|(number, _)| (number, SendResult::Unsent));
        self.results.drain(..).chain(unsent).collect()
    }
}
