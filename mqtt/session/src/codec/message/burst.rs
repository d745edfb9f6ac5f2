//! Bursts: small messages that came in one read from a client, and differ only in ID, topic and payload.
//!
//! The first message has an ordinary record; the others are encoded as differences from it. Bursts
//! are only sent between nodes and never stored (decision 25).

use std::ops::Range;

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use spanmq_topic::check_name;

use super::{Head, MessageWriter, has_same_tail, read_topic};
use crate::codec::{CodecError, append, body, decode_first, encode_with};
use crate::{Message, MessageId};

/// Maximum number of messages in a burst, not counting the first.
pub const BURST_REST_MAX: u32 = 255;
/// Size limit (topic, payload and properties) for messages in a burst. Larger ones gain little from
/// a burst, and make it costly to split, since each message then gets a copy of the first one's
/// encoded record.
const BURST_MESSAGE_BYTES_MAX: usize = 2_048;
/// Initial buffer capacity, enough for the remaining messages of a typical burst.
const INITIAL_CAPACITY: usize = 2_048;

/// The messages of a burst after its first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BurstRest {
    /// The number of messages after the first.
    pub count: u32,
    /// The encoded differences of each message from the first.
    pub bytes: Bytes,
}

#[derive(Encode, BorrowDecode)]
struct Difference<'a> {
    /// This message's ID minus that of the burst's first message. A worker assigns IDs
    /// sequentially, so this encodes in one or three bytes.
    id: u128,
    /// Empty if the topic equals that of the first message.
    topic: &'a [u8],
    payload: &'a [u8],
}

impl Difference<'_> {
    fn id(&self, first: [u8; 16]) -> [u8; 16] {
        u128::from_be_bytes(first).wrapping_add(self.id).to_be_bytes()
    }
}

fn is_small(message: &Message) -> bool {
    message.topic.len() + message.payload.len() + message.properties.wire_len()
        <= BURST_MESSAGE_BYTES_MAX
}

/// Builds a [`BurstRest`] message by message. Allocates nothing while it is empty.
#[derive(Debug, Clone, Default)]
pub struct BurstWriter {
    count: u32,
    bytes: Vec<u8>,
}

impl BurstWriter {
    /// Appends a message if it can share a burst with `first` and fits. Returns whether it did.
    #[inline]
    pub fn push(&mut self, first: &Message, message: &Message) -> bool {
        let flags = |it: &Message| (it.qos, it.retain, it.repeated);
        let is_alike = has_same_tail(message, first) && flags(message) == flags(first);
        if !is_alike || self.count == BURST_REST_MAX || !is_small(message) {
            return false;
        }
        if self.count == 0 {
            if !is_small(first) {
                return false;
            }
            self.bytes.reserve(INITIAL_CAPACITY);
        }
        let id = u128::from_be_bytes(message.id.0).wrapping_sub(u128::from_be_bytes(first.id.0));
        let topic = if message.topic == first.topic { &[] } else { message.topic.as_bytes() };
        let difference = Difference { id, topic, payload: &message.payload };
        let is_written = append(&difference, &mut self.bytes).is_ok();
        self.count += u32::from(is_written);
        is_written
    }

    /// The number of messages appended so far.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// How each appended message differs from the burst's first, encoded as in
    /// [`BurstRest::bytes`].
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<BurstWriter> for BurstRest {
    fn from(BurstWriter { count, bytes }: BurstWriter) -> Self {
        Self { count, bytes: bytes.into() }
    }
}

impl MessageWriter<'_> {
    /// Appends a burst's messages after the first, and returns their byte range in the output.
    pub fn write_rest(&mut self, rest: &BurstWriter) -> Range<usize> {
        let start = self.out.len();
        self.out.extend_from_slice(&rest.bytes);
        start..self.out.len()
    }
}

impl BurstRest {
    /// Decodes the `count` messages that follow `first`.
    pub fn messages<'a>(
        &'a self,
        first: &'a Message,
    ) -> impl Iterator<Item = Result<Message, CodecError>> + 'a {
        self.differences().map(|difference| {
            let difference = difference?;
            Ok(Message {
                id: MessageId(difference.id(first.id.0)),
                topic: match difference.topic {
                    [] => first.topic.clone(),
                    other => read_topic(other)?,
                },
                payload: Bytes::copy_from_slice(difference.payload),
                properties: first.properties.clone(),
                from: first.from.clone(),
                publisher: first.publisher.clone(),
                origin: first.origin.clone(),
                ..*first
            })
        })
    }

    /// Whether all messages can be decoded and `accepts` returns true for their topics. The first
    /// message's topic and consecutive duplicates are not passed to `accepts`.
    pub fn all_topics(&self, mut accepts: impl FnMut(&str) -> bool) -> bool {
        let mut last = &[][..];
        self.differences().all(|difference| {
            let Ok(Difference { topic, .. }) = difference else { return false };
            topic.is_empty()
                || std::mem::replace(&mut last, topic) == topic
                || str::from_utf8(topic).is_ok_and(|it| check_name(it).is_ok() && accepts(it))
        })
    }

    /// Expands the burst into `count` standalone records, given the record of its first message.
    pub fn records<'a>(
        &'a self,
        first: &'a [u8],
    ) -> impl Iterator<Item = Result<Vec<u8>, CodecError>> + 'a {
        self.differences().map(move |difference| {
            let (difference, (head, tail)) = (difference?, decode_first::<Head<'_>>(body(first)?)?);
            let Difference { topic, payload, .. } = difference;
            let mut record = Vec::with_capacity(
                first.len() - head.payload.len() + topic.len() + payload.len() + 4,
            );
            let topic = if topic.is_empty() { head.topic } else { topic };
            encode_with(&mut record, |out| {
                append(&Head { id: difference.id(head.id), topic, payload, ..head }, out)?;
                out.extend_from_slice(tail);
                Ok(())
            })?;
            Ok(record)
        })
    }

    /// Upper bound on the total size of [`Self::records`], if the first record has `first` bytes.
    #[must_use]
    pub fn records_bytes_max(&self, first: usize) -> usize {
        first * self.count as usize + self.bytes.len()
    }

    fn differences(&self) -> impl Iterator<Item = Result<Difference<'_>, CodecError>> {
        let mut rest = &self.bytes[..];
        (0..self.count).map(move |_| {
            let difference;
            (difference, rest) = decode_first(rest)?;
            Ok(difference)
        })
    }
}
