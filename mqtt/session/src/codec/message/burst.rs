//! Bursts: small messages that came in one read from a client, and differ only in ID, topic and payload.
//!
//! The first has an ordinary record. Of the others only the differences are written. Bursts travel
//! between nodes, and are never stored (decision 25).

use std::ops::Range;

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;

use super::{Head, MessageWriter, has_same_tail, read_topic};
use crate::codec::{CodecError, append, body, decode_first, encode_with};
use crate::{Message, MessageId};

/// The most messages that follow the first of a burst.
pub const BURST_REST_MAX: u32 = 255;
/// A message with more bytes of topic, payload and properties travels alone. It has little to gain, and
/// a split repeats the first record.
const BYTES_MAX: usize = 2_048;

/// The messages of a burst after its first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BurstRest {
    /// How many they are.
    pub count: u32,
    /// How each differs from the first.
    pub bytes: Bytes,
}

#[derive(Encode, BorrowDecode)]
struct Difference<'a> {
    /// Added to the ID of the first. A worker counts its IDs up, so this is a byte or three.
    id: u128,
    /// Empty for the topic of the first.
    topic: &'a [u8],
    payload: &'a [u8],
}

impl<'a> Difference<'a> {
    fn between(first: &Message, message: &'a Message) -> Option<Self> {
        let flags = |it: &Message| (it.qos, it.retain, it.repeated);
        let is_alike = has_same_tail(message, first) && flags(message) == flags(first);
        (is_alike && is_small(first) && is_small(message)).then(|| Self {
            id: u128::from_be_bytes(message.id.0).wrapping_sub(u128::from_be_bytes(first.id.0)),
            topic: if message.topic == first.topic { &[] } else { message.topic.as_bytes() },
            payload: &message.payload,
        })
    }

    fn id(&self, first: [u8; 16]) -> [u8; 16] {
        u128::from_be_bytes(first).wrapping_add(self.id).to_be_bytes()
    }
}

fn is_small(message: &Message) -> bool {
    message.topic.len() + message.payload.len() + message.properties.wire_len() <= BYTES_MAX
}

impl MessageWriter<'_> {
    /// Appends those at the start of `later` that make a burst with `first`. Yields how many they are,
    /// and where.
    pub fn write_rest<'m>(
        &mut self,
        first: &Message,
        later: impl Iterator<Item = &'m Message>,
    ) -> (u32, Range<usize>) {
        let (start, mut count) = (self.out.len(), 0);
        let later = later.take(BURST_REST_MAX as usize);
        for difference in later.map_while(|it| Difference::between(first, it)) {
            if append(&difference, self.out).is_err() {
                break;
            }
            count += 1;
        }
        (count, start..self.out.len())
    }
}

impl BurstRest {
    /// Its `count` messages.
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

    /// The `count` records that its messages would have had alone, given that of the first.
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

    /// No fewer bytes than all of [`Self::records`] have, if that of the first has `first`.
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
