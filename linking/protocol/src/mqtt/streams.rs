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
use crate::line::LineReport;
use crate::message::MessageRecord;

/// Maximum number of concurrent streams; each node has one.
const STREAMS_MAX: usize = 256;
/// A node stops offering messages once its stream has this many unsent bytes. Links with classes or
/// a cap use a different limit.
pub const UNSENT_BYTES_MAX: usize = 256 * 1024;
/// Estimated overhead per message, besides its topic and payload.
const MESSAGE_BYTES: usize = 8;

/// The next messages of a node's stream. An empty offer only polls for results.
#[derive(Debug, Clone, PartialEq)]
pub struct Offer {
    pub node: u64,
    pub stream: u64,
    /// Sequence number of the first message. If it is not the expected one, the stream ends.
    pub first: u64,
    /// An element is `None` for a record that could not be decoded.
    pub messages: Vec<Option<Offered>>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Offered {
    pub record: MessageRecord,
    pub expires_at: Option<Instant>,
    pub class: ClassTag,
}

/// The current limits on how much data the nodes may offer to the link's connection.
#[derive(Debug, Clone, Copy)]
pub struct Allowance {
    /// A node stops offering messages of a priority once its stream has this many unsent bytes of
    /// that priority or higher.
    pub unsent_bytes: usize,
    /// Bytes left of the volume quota in `cap`.
    pub volume: Option<usize>,
}

/// The response to an [`Offer`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// The results since the last receipt, each with its message's sequence number.
    pub results: Vec<(u64, SendResult)>,
    /// If false, the stream has ended, and messages without a result may or may not have been sent.
    pub is_open: bool,
    /// Bytes that may be offered next, indexed by priority. Nodes exchange this field name as JSON.
    pub room: [usize; PRIORITIES],
    /// Bytes that may be offered next from the classes that are not exempt from the volume quota.
    pub volume: Option<usize>,
    /// Number of this stream's messages still queued on the node that holds the connection.
    pub unsent: usize,
    pub line: LineReport,
}

/// The result of an offered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendResult {
    /// Not sent; the node must offer it again.
    Unsent,
    /// Sent but not confirmed; the node must offer it again.
    Unconfirmed,
    /// The message needs no further attempt; this MQTT reason code is its final result.
    Code(ReasonCode),
    Expired,
    /// Abandoned, because the remote does not acknowledge it.
    Ignored,
}

/// Identifies an offered message.
#[derive(Debug, Clone, Copy)]
pub(super) struct MessageRef {
    node: u64,
    stream: u64,
    number: u64,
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

    /// Fills in the limits and new results in the receipt of an open stream.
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
    /// node.
    pub(super) fn peek(&self) -> Option<(u64, &Offered)> {
        let heads =
            self.by_node.iter().filter_map(|(node, it)| Some((*node, &it.unsent.front()?.1)));
        heads.min_by_key(|(node, head)| (Reverse(head.class.priority), *node <= self.last))
    }

    /// Returns the node and queue position of the first unsent message that satisfies `wanted`.
    pub(super) fn find(&self, wanted: impl Fn(&MessageRecord) -> bool) -> Option<(u64, usize)> {
        self.by_node.iter().find_map(|(node, stream)| {
            Some((*node, stream.unsent.iter().position(|(_, it)| wanted(&it.record))?))
        })
    }

    pub(super) fn take(&mut self, node: u64, position: usize) -> Option<(MessageRef, Offered)> {
        let stream = self.by_node.get_mut(&node)?;
        let (number, message) = stream.unsent.remove(position)?;
        stream.unsent_bytes[message.level()] -= estimated_bytes(&message.record);
        self.last = node;
        Some((MessageRef { node, stream: stream.id, number }, message))
    }

    pub(super) fn settle(&mut self, place: MessageRef, result: SendResult) {
        if let Some(stream) = self.by_node.get_mut(&place.node).filter(|it| it.id == place.stream) {
            stream.results.push((place.number, result));
        }
    }

    /// Ends all streams after a disconnect. Their results are kept until the nodes collect them.
    pub(super) fn end(&mut self) {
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

    /// Closes the stream and returns all its results, with `Unsent` for the queued messages.
    fn end(&mut self) -> Vec<(u64, SendResult)> {
        (self.is_open, self.unsent_bytes) = (false, [0; PRIORITIES]);
        let unsent = self.unsent.drain(..).map(|(number, _)| (number, SendResult::Unsent));
        self.results.drain(..).chain(unsent).collect()
    }
}
