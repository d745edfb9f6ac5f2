//! The record of a message: a [`Head`], then a [`Tail`]. The order of their fields is the format of
//! version 1. Both have bincode's own traits, which write the same bytes as serde's but take an ID in
//! one piece.
//!
//! Most of the work is in the tail, and the messages of one read from a client mostly have the same
//! one. So [`MessageWriter`] and [`MessageReader`] remember the last tail of a series. Each record is
//! complete all the same, and can be read alone.

mod burst;

pub use burst::{BURST_MESSAGE_BYTES_MAX, BURST_REST_MAX, BurstRest, BurstWriter};

use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_topic::TopicName;

use super::{CodecError, append, body, decode_first, decode_last, encode_with};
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

#[derive(Encode, BorrowDecode)]
struct Tail<'a> {
    #[bincode(with_serde)]
    properties: Cow<'a, Properties>,
    from: &'a str,
    username: Option<&'a str>,
    peer: Option<SocketAddr>,
    version: u8,
    timestamp_ms: u64,
    /// Milliseconds since receipt, because a monotonic clock means nothing elsewhere.
    age_ms: u64,
    /// Remote cluster of the link it came over.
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
            version: message.publisher.version.level(),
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
}

fn has_same_tail(message: &Message, other: &Message) -> bool {
    // Without `..`, so that a new field cannot be forgotten here.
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
    } = message;
    *received == other.received
        && *timestamp_ms == other.timestamp_ms
        && Arc::ptr_eq(from, &other.from)
        && *publisher == other.publisher
        && *origin == other.origin
        && *properties == other.properties
}

/// Appends a message to `out`, with its age at `now`.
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

/// Writes the records of a series of messages, one behind the other.
#[derive(Debug)]
pub struct MessageWriter<'a> {
    now: Instant,
    out: &'a mut Vec<u8>,
    /// A message, and where its tail is in `out`.
    last: Option<(&'a Message, Range<usize>)>,
}

impl<'a> MessageWriter<'a> {
    /// Appends to `out`, with the ages at `now`.
    pub fn new(now: Instant, out: &'a mut Vec<u8>) -> Self {
        Self { now, out, last: None }
    }

    /// Appends a record, and yields where it is.
    ///
    /// # Errors
    /// [`CodecError::TooLarge`]; nothing is appended then.
    pub fn write(&mut self, message: &'a Message) -> Result<Range<usize>, CodecError> {
        let known = self.last.take().filter(|(last, _)| has_same_tail(message, last));
        let (start, mut tail_start) = (self.out.len(), 0);
        encode_with(self.out, |out| {
            append(&Head::of(message), out)?;
            tail_start = out.len();
            match known {
                Some((_, tail)) => out.extend_from_within(tail),
                None => append(&Tail::of(message, self.now), out)?,
            }
            Ok(())
        })?;
        self.last = Some((message, tail_start..self.out.len()));
        Ok(start..self.out.len())
    }
}

/// Reads a message. `since_encoded` is the time that is known to have passed since it was written:
/// zero on a wire, the age of the file after a restart. The payload is copied, so that a small
/// message never keeps a large buffer.
///
/// # Errors
/// [`CodecError`] for anything but one whole record.
pub fn decode_message(
    bytes: &[u8],
    now: Instant,
    since_encoded: Duration,
) -> Result<Message, CodecError> {
    let (head, tail) = decode_first::<Head<'_>>(body(bytes)?)?;
    assemble(&head, read_topic(head.topic)?, read_tail(tail, now, since_encoded)?)
}

/// Reads a series of records that have just been written. The messages share the texts that are the
/// same.
#[derive(Debug)]
pub struct MessageReader {
    now: Instant,
    topic: Option<TopicName>,
    /// The bytes of `fields`.
    tail: Vec<u8>,
    fields: Option<TailFields>,
}

impl MessageReader {
    /// Ages count back from `now`.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { now, topic: None, tail: Vec::new(), fields: None }
    }

    /// As [`decode_message`].
    ///
    /// # Errors
    /// [`CodecError`] for anything but one whole record.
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
    let tail: Tail<'_> = decode_last(bytes)?;
    let Some(version) = ProtocolVersion::from_level(tail.version) else {
        return Err(CodecError::Invalid { field: "version" });
    };
    let mut properties = tail.properties.into_owned();
    let age = Duration::from_millis(tail.age_ms).saturating_add(since);
    Ok(TailFields {
        from: tail.from.into(),
        publisher: Publisher { username: tail.username.map(Arc::from), peer: tail.peer, version },
        timestamp_ms: tail.timestamp_ms,
        received: received(now, age, &mut properties),
        properties: properties.into(),
        origin: tail.link.map_or(Origin::Local, |remote| Origin::Link(remote.into())),
    })
}

#[inline]
fn assemble(head: &Head<'_>, topic: TopicName, tail: TailFields) -> Result<Message, CodecError> {
    let TailFields { properties, from, publisher, timestamp_ms, received, origin } = tail;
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
    })
}

/// When it was received by this machine's clock. A clock that is younger than the message (it may
/// start at boot) cannot say so: then the waiting time is taken off the interval instead.
fn received(now: Instant, age: Duration, properties: &mut Properties) -> Instant {
    if let Some(received) = now.checked_sub(age) {
        return received;
    }
    let waited = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
    properties.message_expiry = properties.message_expiry.map(|left| left.saturating_sub(waited));
    now
}
