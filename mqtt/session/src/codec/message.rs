//! The encoding of a message: a [`Head`] followed by a [`Tail`]. Their field order defines format
//! version 1. Both derive bincode's native traits, which produce the same bytes as serde's but copy
//! an ID in one step.
//!
//! Encoding the tail is most of the work, and messages from one socket read usually share it.
//! [`MessageWriter`] and [`MessageReader`] therefore cache the last tail. Each record is still
//! self-contained.

mod burst;

pub use burst::{BURST_REST_MAX, BurstRest, BurstWriter};

use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_topic::TopicName;

use super::{CodecError, append, body, decode_first, decode_last, encode_with, old_forms};
use crate::{
    BoxedProperties, Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS,
};

#[derive(Encode, BorrowDecode)]
struct Head<'a> {
    id: [u8; 16],
    topic: &'a [u8],
    payload: &'a [u8],
    /// Bits 0 and 1: the QoS; bit 3 (DUP in a PUBLISH): [`Message::repeated`].
    qos: u8,
    retain: bool,
}

const REPEATED: u8 = 1 << 3;
/// Set in the version of a [`Tail`] if a non-zero [`Message::link_wait_s`] follows it.
const HAS_LINK_WAIT: u8 = 1 << 7;

#[derive(Encode, BorrowDecode)]
struct Tail<'a> {
    #[bincode(with_serde)]
    properties: Cow<'a, Properties>,
    from: &'a str,
    username: Option<&'a str>,
    peer: Option<SocketAddr>,
    version: u8,
    timestamp_ms: u64,
    /// Milliseconds since receipt. An age is stored because monotonic timestamps are not comparable
    /// across machines or reboots.
    age_ms: u64,
    /// Name of the remote cluster, if the message arrived over a link.
    link: Option<&'a str>,
}

impl<'a> Head<'a> {
    fn of(message: &'a Message) -> Self {
        Self {
            id: message.id.0,
            topic: message.topic.as_bytes(),
            payload: &message.payload,
            qos: message.qos.as_u8() | if message.repeated { REPEATED } else { 0 },
            retain: message.retain,
        }
    }
}

impl<'a> Tail<'a> {
    fn of(message: &'a Message, now: Instant) -> Self {
        let age = now.saturating_duration_since(message.received).as_millis();
        Self {
            properties: Cow::Borrowed(&message.properties),
            from: &message.from,
            username: message.publisher.username.as_deref(),
            peer: message.publisher.peer,
            version: message.publisher.version.level()
                | if message.link_wait_s > 0 { HAS_LINK_WAIT } else { 0 },
            timestamp_ms: message.timestamp_ms,
            age_ms: u64::try_from(age).unwrap_or(u64::MAX),
            link: message.origin.link().map(|remote| &**remote),
        }
    }
}

/// The fields of a [`Message`] that its [`Tail`] holds.
#[derive(Debug, Clone)]
struct TailFields {
    properties: BoxedProperties,
    from: Arc<str>,
    publisher: Publisher,
    timestamp_ms: u64,
    received: Instant,
    origin: Origin,
    link_wait_s: u32,
}

fn has_same_tail(message: &Message, other: &Message) -> bool {
    // Destructure without `..`, so that the compiler flags any new field.
    let Message {
        id: _,
        topic: _,
        payload: _,
        qos: _,
        retain: _,
        repeated: _,
        properties,
        from,
        publisher,
        timestamp_ms,
        received,
        origin,
        link_wait_s,
    } = message;
    *received == other.received
        && *timestamp_ms == other.timestamp_ms
        && Arc::ptr_eq(from, &other.from)
        && *publisher == other.publisher
        && *origin == other.origin
        && *link_wait_s == other.link_wait_s
        && *properties == other.properties
}

/// Appends the encoded message to `out`, recording its age at `now`.
///
/// # Errors
/// [`CodecError::TooLarge`]; `out` is unchanged then.
pub fn encode_message(
    message: &Message,
    now: Instant,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    out.reserve(message.weight());
    MessageWriter::new(now, out).write(message).map(drop)
}

/// Encodes several messages into one buffer, as consecutive records.
#[derive(Debug)]
pub struct MessageWriter<'a> {
    now: Instant,
    out: &'a mut Vec<u8>,
    /// The last message written, and the byte range of its tail in `out`.
    last: Option<(&'a Message, Range<usize>)>,
}

impl<'a> MessageWriter<'a> {
    /// Creates a writer that appends to `out` and computes message ages at `now`.
    pub fn new(now: Instant, out: &'a mut Vec<u8>) -> Self {
        Self { now, out, last: None }
    }

    /// Appends the record of a message, and returns its byte range in the output.
    ///
    /// # Errors
    /// [`CodecError::TooLarge`]; nothing is appended then.
    pub fn write(&mut self, message: &'a Message) -> Result<Range<usize>, CodecError> {
        self.write_after(&[], message)
    }

    /// Like [`Self::write`], but the record starts with `prefix`.
    ///
    /// # Errors
    /// As [`Self::write`].
    #[inline]
    pub fn write_after(
        &mut self,
        prefix: &[u8],
        message: &'a Message,
    ) -> Result<Range<usize>, CodecError> {
        let known = self.last.take().filter(|(last, _)| has_same_tail(message, last));
        let (start, mut tail_start) = (self.out.len(), 0);
        self.out.extend_from_slice(prefix);
        encode_with(self.out, |out| {
            append(&Head::of(message), out)?;
            tail_start = out.len();
            match known {
                Some((_, tail)) => out.extend_from_within(tail),
                None => {
                    append(&Tail::of(message, self.now), out)?;
                    if message.link_wait_s > 0 {
                        append(&message.link_wait_s, out)?;
                    }
                }
            }
            Ok(())
        })
        .inspect_err(|_| self.out.truncate(start))?;
        self.last = Some((message, tail_start..self.out.len()));
        Ok(start..self.out.len())
    }
}

/// Decodes a message. `since_encoded` is the time known to have passed since it was encoded: zero
/// for the network, the age of the file after a restart. The payload is copied, so that a small
/// message never pins a large buffer.
///
/// # Errors
/// [`CodecError`] unless `bytes` is exactly one valid record.
pub fn decode_message(
    bytes: &[u8],
    now: Instant,
    since_encoded: Duration,
) -> Result<Message, CodecError> {
    let (head, tail) = decode_first::<Head<'_>>(body(bytes)?)?;
    assemble(&head, read_topic(head.topic)?, read_tail(tail, now, since_encoded)?)
}

/// Decodes several records that were encoded just now, so that no time is added to their ages.
/// Consecutive messages share the allocations of equal strings.
#[derive(Debug)]
pub struct MessageReader {
    now: Instant,
    topic: Option<TopicName>,
    /// The encoded `Tail` of the last record, cached with its decoded `fields` for reuse.
    tail: Vec<u8>,
    fields: Option<TailFields>,
}

impl MessageReader {
    /// Creates a reader that computes receipt times by subtracting message ages from `now`.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { now, topic: None, tail: Vec::new(), fields: None }
    }

    /// Decodes one message, like [`decode_message`].
    ///
    /// # Errors
    /// [`CodecError`] unless `bytes` is exactly one valid record.
    pub fn read(&mut self, bytes: &[u8]) -> Result<Message, CodecError> {
        let (head, tail) = decode_first::<Head<'_>>(body(bytes)?)?;
        let topic = match &self.topic {
            Some(known) if known.as_bytes() == head.topic => known,
            _ => self.topic.insert(read_topic(head.topic)?),
        };
        let fields = match &self.fields {
            Some(known) if self.tail == tail => known,
            _ => {
                let fields = read_tail(tail, self.now, Duration::ZERO)?;
                tail.clone_into(&mut self.tail);
                self.fields.insert(fields)
            }
        };
        assemble(&head, topic.clone(), fields.clone())
    }
}

fn read_topic(bytes: &[u8]) -> Result<TopicName, CodecError> {
    let topic = str::from_utf8(bytes).ok().and_then(|text| TopicName::new(text).ok());
    topic.ok_or(CodecError::Invalid { field: "topic" })
}

fn read_tail(bytes: &[u8], now: Instant, since: Duration) -> Result<TailFields, CodecError> {
    let (tail, rest) = decode_first::<Tail<'_>>(bytes)?;
    let link_wait_s = match tail.version & HAS_LINK_WAIT {
        0 => decode_last::<()>(rest).map(|()| 0)?,
        _ => decode_last::<u32>(rest)?,
    };
    let Some(version) = ProtocolVersion::from_level(tail.version & !HAS_LINK_WAIT) else {
        return Err(CodecError::Invalid { field: "version" });
    };
    let mut properties = tail.properties.into_owned();
    let age = Duration::from_millis(tail.age_ms).saturating_add(since);
    Ok(TailFields {
        from: tail.from.into(),
        publisher: Publisher { username: tail.username.map(Arc::from), peer: tail.peer, version },
        timestamp_ms: tail.timestamp_ms,
        received: received(now, age, &mut properties),
        properties: old_forms::properties(properties),
        origin: tail.link.map_or(Origin::Local, |remote| Origin::Link(remote.into())),
        link_wait_s,
    })
}

#[inline]
fn assemble(head: &Head<'_>, topic: TopicName, tail: TailFields) -> Result<Message, CodecError> {
    let TailFields { properties, from, publisher, timestamp_ms, received, origin, link_wait_s } =
        tail;
    let Some(qos) = QoS::from_u8(head.qos & !REPEATED) else {
        return Err(CodecError::Invalid { field: "qos" });
    };
    Ok(Message {
        id: MessageId(head.id),
        topic,
        payload: Bytes::copy_from_slice(head.payload),
        qos,
        repeated: head.qos & REPEATED != 0,
        retain: head.retain,
        properties,
        from,
        publisher,
        timestamp_ms,
        received,
        origin,
        link_wait_s,
    })
}

/// Converts a message's age into a receipt time on the local clock. If that lies before the clock's
/// origin (which may be the boot), returns `now` and subtracts the age from the expiry interval.
fn received(now: Instant, age: Duration, properties: &mut Properties) -> Instant {
    if let Some(received) = now.checked_sub(age) {
        return received;
    }
    let waited = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
    properties.message_expiry = properties.message_expiry.map(|left| left.saturating_sub(waited));
    now
}
