//! The messages that the nodes have offered to the runner, and their results.
//!
//! Each node offers its buffer as a numbered stream, without waiting for results. A stream ends with the
//! connection. The node then begins a new one with all that has no result, which keeps the order.
//! A message leaves before those of a lower priority, in its own stream and in others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::config::PRIORITIES;
use crate::forward::ClassTag;
use crate::line::LineReport;
use crate::message::MessageRecord;

/// Streams at a time; each node has one.
const STREAMS_MAX: usize = 256;
/// Unsent bytes of one stream at which its node waits, unless the link has a budget.
pub const UNSENT_BYTES_MAX: usize = 256 * 1024;
/// Counted for each message besides its topic and payload.
const MESSAGE_BYTES: usize = 8;
const PAYLOAD_FORMAT_INVALID: u8 = 0x99;

/// The next messages of a stream; perhaps none, to ask for results.
#[derive(Debug, Clone, PartialEq)]
pub struct Offer {
    pub node: u64,
    pub stream: u64,
    /// The number of the first message. Any but the next one ends the stream.
    pub first: u64,
    /// None for a record that cannot be read.
    pub messages: Vec<Option<Offered>>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Offered {
    pub record: MessageRecord,
    pub expires_at: Option<Instant>,
    pub class: ClassTag,
}

/// What the runner's connection takes at present.
#[derive(Debug, Clone, Copy)]
pub struct Allowance {
    /// Unsent bytes of one stream at which its node waits, unless it has a higher priority to offer.
    pub unsent_bytes: usize,
    /// Bytes left of the volume of `cap`.
    pub volume: Option<usize>,
}

/// The answer to an [`Offer`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// By number, those that are new since the last receipt.
    pub results: Vec<(u64, SendResult)>,
    /// False: the stream has ended, and a message without a result may have been sent.
    pub is_open: bool,
    /// Bytes that may be offered next, by priority.
    pub room: [usize; PRIORITIES],
    /// Bytes that may be offered next of the classes that are not exempt from the volume.
    pub volume: Option<usize>,
    /// Messages that still wait at the runner.
    pub unsent: usize,
    pub line: LineReport,
}

/// What became of an offered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendResult {
    /// To be offered again.
    Unsent,
    /// Sent without success; to be offered again.
    Unconfirmed,
    /// Done, with this reason code.
    Code(u8),
    Expired,
    /// Given up, because the remote does not acknowledge it.
    Ignored,
}

/// Names an offered message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    node: u64,
    stream: u64,
    number: u64,
}

#[derive(Debug, Default)]
struct Stream {
    id: u64,
    next: u64,
    is_open: bool,
    /// Highest priority first.
    unsent: VecDeque<(u64, Offered)>,
    /// By priority.
    unsent_bytes: [usize; PRIORITIES],
    results: Vec<(u64, SendResult)>,
}

#[derive(Debug, Default)]
pub(super) struct Streams {
    by_node: BTreeMap<u64, Stream>,
    /// The node that sent last; the others come first.
    last: u64,
}

/// About the bytes of a message on the line.
pub(super) fn weight(record: &MessageRecord) -> usize {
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

    /// Completes the receipt of an open stream.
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

    /// The node whose turn it is among those with the highest priority, and its next message.
    pub(super) fn peek(&self) -> Option<(u64, &Offered)> {
        let heads =
            self.by_node.iter().filter_map(|(node, it)| Some((*node, &it.unsent.front()?.1)));
        heads.min_by_key(|(node, head)| (Reverse(head.class.priority), *node <= self.last))
    }

    /// The node and position of the first message that is `wanted`.
    pub(super) fn find(&self, wanted: impl Fn(&MessageRecord) -> bool) -> Option<(u64, usize)> {
        self.by_node.iter().find_map(|(node, stream)| {
            Some((*node, stream.unsent.iter().position(|(_, it)| wanted(&it.record))?))
        })
    }

    pub(super) fn take(&mut self, node: u64, position: usize) -> Option<(Place, Offered)> {
        let stream = self.by_node.get_mut(&node)?;
        let (number, message) = stream.unsent.remove(position)?;
        stream.unsent_bytes[message.level()] -= weight(&message.record);
        self.last = node;
        Some((Place { node, stream: stream.id, number }, message))
    }

    pub(super) fn settle(&mut self, place: Place, result: SendResult) {
        if let Some(stream) = self.by_node.get_mut(&place.node).filter(|it| it.id == place.stream) {
            stream.results.push((place.number, result));
        }
    }

    /// The connection is gone. The results wait for their nodes.
    pub(super) fn end(&mut self) {
        self.by_node.values_mut().for_each(|stream| stream.results = stream.end());
    }
}

impl Stream {
    fn push(&mut self, number: u64, message: Option<Offered>) {
        self.next = number + 1;
        match message {
            None => self.results.push((number, SendResult::Code(PAYLOAD_FORMAT_INVALID))),
            Some(message) => {
                let level = message.level();
                self.unsent_bytes[level] += weight(&message.record);
                let behind = self.unsent.iter().rposition(|(_, it)| it.level() >= level);
                self.unsent.insert(behind.map_or(0, |at| at + 1), (number, message));
            }
        }
    }

    /// Returns all results.
    fn end(&mut self) -> Vec<(u64, SendResult)> {
        (self.is_open, self.unsent_bytes) = (false, [0; PRIORITIES]);
        let unsent = self.unsent.drain(..).map(|(number, _)| (number, SendResult::Unsent));
        self.results.drain(..).chain(unsent).collect()
    }
}
