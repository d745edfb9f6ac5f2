//! Everything this crate stores or sends, in bytes: the only place that knows bincode.
//!
//! Each record begins with its format version, then bincode's standard configuration. A change of
//! any encoded type is a new version; the golden bytes in the tests notice one that is not meant.
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bincode::serde::{BorrowCompat, Compat};
use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_topic::TopicName;

use crate::{
    JournalOp, Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS,
    SessionExport,
};

/// Bytes of the largest record but an export, which is bounded by the caller. Messages near this size do
/// not fit the frames of the cluster port either.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The version of each record of this release.
const VERSION: u8 = 1;

/// Appends a record to `out`; on an error `out` is as before.
fn encode(value: &impl Encode, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let start = out.len();
    out.push(VERSION);
    let result = bincode::encode_into_std_write(value, out, bincode::config::standard());
    let bytes = out.len() - start;
    let outcome = match result {
        Ok(_) if bytes <= RECORD_BYTES_MAX => return Ok(()),
        Ok(_) => CodecError::TooLarge { bytes, max: RECORD_BYTES_MAX },
        Err(source) => CodecError::Encode { source },
    };
    out.truncate(start);
    Err(outcome)
}

/// Records of several values end behind the one that takes them over so many bytes.
const SOME_BYTES: usize = 1024 * 1024;

/// Appends one record of the first `values`; yields how many are in it.
fn encode_some(values: &[impl Serialize], out: &mut Vec<u8>) -> Result<usize, CodecError> {
    let start = out.len();
    out.push(VERSION);
    for (count, value) in values.iter().enumerate() {
        let end = out.len();
        if end - start > SOME_BYTES {
            return Ok(count);
        }
        let result = bincode::serde::encode_into_std_write(value, out, bincode::config::standard());
        let bytes = out.len() - end;
        let refused = match result {
            Ok(_) if bytes < RECORD_BYTES_MAX => continue,
            Ok(_) => CodecError::TooLarge { bytes, max: RECORD_BYTES_MAX },
            Err(source) => CodecError::Encode { source },
        };
        if count > 0 {
            out.truncate(end);
            return Ok(count);
        }
        out.truncate(start);
        return Err(refused);
    }
    Ok(values.len())
}

/// Reads a record of several values that fills `bytes`.
fn decode_all<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<Vec<T>, CodecError> {
    let config = bincode::config::standard().with_limit::<RECORD_BYTES_MAX>();
    let (version, mut rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    if *version != VERSION {
        return Err(CodecError::Version { version: *version });
    }
    let mut values = Vec::new();
    while !rest.is_empty() {
        let (value, used) = bincode::serde::borrow_decode_from_slice(rest, config)
            .map_err(|source| CodecError::Decode { source })?;
        values.push(value);
        rest = rest.split_at_checked(used).map_or(&[], |(_, rest)| rest);
    }
    Ok(values)
}

/// Reads a record that fills `bytes`.
fn decode<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    let config = bincode::config::standard().with_limit::<RECORD_BYTES_MAX>();
    let (version, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if *version != VERSION {
        return Err(CodecError::Version { version: *version });
    }
    let (value, used) = bincode::borrow_decode_from_slice(body, config)
        .map_err(|source| CodecError::Decode { source })?;
    match body.len() - used {
        0 => Ok(value),
        bytes => Err(CodecError::Trailing { bytes }),
    }
}

/// Why a record could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// There is not even a version.
    #[error("the record is empty")]
    Empty,
    /// Another release wrote it.
    #[error("the record has format version {version}, this release reads version 1")]
    Version {
        /// As read.
        version: u8,
    },
    /// The bytes are no such record, or above the limit.
    #[error("the record cannot be read")]
    Decode {
        /// What the decoder met.
        #[source]
        source: bincode::error::DecodeError,
    },
    /// The bytes go on after the record.
    #[error("{bytes} bytes follow the record")]
    Trailing {
        /// How many.
        bytes: usize,
    },
    /// A field has a value that its type does not have.
    #[error("the record's {field} is not valid")]
    Invalid {
        /// Which field.
        field: &'static str,
    },
    /// Nothing that this release builds should meet it.
    #[error("the record cannot be written")]
    Encode {
        /// What the encoder met.
        #[source]
        source: bincode::error::EncodeError,
    },
    /// It would not be readable.
    #[error("the record has {bytes} bytes, allowed are {max}")]
    TooLarge {
        /// Its bytes.
        bytes: usize,
        /// The limit.
        max: usize,
    },
}

/// A message as it is stored. The order of the fields is the format of version 1.
///
/// It has bincode's own traits, which write the same bytes as serde's but take an ID in one piece.
#[derive(Encode, BorrowDecode)]
struct Record<'a> {
    id: [u8; 16],
    topic: &'a str,
    payload: &'a [u8],
    /// Bits 0 and 1: the QoS; bit 3 (DUP in a PUBLISH): [`Message::repeated`].
    qos: u8,
    retain: bool,
    #[bincode(with_serde)]
    properties: std::borrow::Cow<'a, Properties>,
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

const REPEATED: u8 = 1 << 3;

/// Appends a message to `out`, with its age at `now`.
///
/// # Errors
/// [`CodecError::TooLarge`]; `out` is unchanged then.
pub fn encode_message(
    message: &Message,
    now: Instant,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let age = now.saturating_duration_since(message.received).as_millis();
    out.reserve(message.weight());
    let record = Record {
        id: message.id.0,
        topic: &message.topic,
        payload: &message.payload,
        qos: message.qos.as_u8() | if message.repeated { REPEATED } else { 0 },
        retain: message.retain,
        properties: std::borrow::Cow::Borrowed(&message.properties),
        from: &message.from,
        username: message.publisher.username.as_deref(),
        peer: message.publisher.peer,
        version: message.publisher.version.level(),
        timestamp_ms: message.timestamp_ms,
        age_ms: u64::try_from(age).unwrap_or(u64::MAX),
        link: match &message.origin {
            Origin::Local => None,
            Origin::Link(remote) => Some(remote),
        },
    };
    encode(&record, out)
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
    decode_message_after(None, bytes, now, since_encoded)
}

/// [`decode_message`] for one of a series. It shares the texts that are the same in the one `before`.
///
/// # Errors
/// As [`decode_message`].
pub fn decode_message_after(
    before: Option<&Message>,
    bytes: &[u8],
    now: Instant,
    since_encoded: Duration,
) -> Result<Message, CodecError> {
    let text = |known: Option<&Arc<str>>, text: &str| {
        known.filter(|known| ***known == *text).map_or_else(|| Arc::from(text), Arc::clone)
    };
    let invalid = |field| CodecError::Invalid { field };
    let record: Record<'_> = decode(bytes)?;
    let mut properties = record.properties.into_owned();
    let age = Duration::from_millis(record.age_ms).saturating_add(since_encoded);
    Ok(Message {
        id: MessageId(record.id),
        topic: match before.filter(|before| before.topic == record.topic) {
            Some(before) => before.topic.clone(),
            None => TopicName::new(record.topic).map_err(|_| invalid("topic"))?,
        },
        payload: Bytes::copy_from_slice(record.payload),
        qos: QoS::from_u8(record.qos & !REPEATED).ok_or(invalid("qos"))?,
        repeated: record.qos & REPEATED != 0,
        retain: record.retain,
        from: text(before.map(|it| &it.from), record.from),
        publisher: Publisher {
            username: record
                .username
                .map(|name| text(before.and_then(|it| it.publisher.username.as_ref()), name)),
            peer: record.peer,
            version: ProtocolVersion::from_level(record.version).ok_or(invalid("version"))?,
        },
        timestamp_ms: record.timestamp_ms,
        received: received(now, age, &mut properties),
        properties: properties.into(),
        origin: record.link.map_or(Origin::Local, |remote| Origin::Link(Arc::from(remote))),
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

/// Appends an op to `out`.
///
/// # Errors
/// [`CodecError::TooLarge`]; `out` is unchanged then.
pub fn encode_op(op: &JournalOp, out: &mut Vec<u8>) -> Result<(), CodecError> {
    encode(&Compat(op), out)
}

/// Reads an op.
///
/// # Errors
/// [`CodecError`] for anything but one whole record.
pub fn decode_op(bytes: &[u8]) -> Result<JournalOp, CodecError> {
    decode(bytes).map(|BorrowCompat(op)| op)
}

/// Appends the first of `ops` to `out` as one record of moderate size, and yields how many they are:
/// at least one.
///
/// # Errors
/// [`CodecError::TooLarge`] when the first op alone is; `out` is unchanged then.
pub fn encode_ops(ops: &[JournalOp], out: &mut Vec<u8>) -> Result<usize, CodecError> {
    encode_some(ops, out)
}

/// Reads what [`encode_ops`] wrote.
///
/// # Errors
/// [`CodecError`] for anything but one whole record.
pub fn decode_ops(bytes: &[u8]) -> Result<Vec<JournalOp>, CodecError> {
    decode_all(bytes)
}

/// A session in bytes: version, then records of the client id, the ops and the messages, each after
/// its length (four bytes, big-endian); the lists after their counts.
///
/// # Errors
/// [`CodecError`] if a part is above its limit.
pub fn encode_export(export: &SessionExport, now: Instant) -> Result<Vec<u8>, CodecError> {
    let mut out = vec![VERSION];
    framed(&mut out, |out| encode(&&*export.client_id, out))?;
    count(&mut out, export.ops.len())?;
    for op in &export.ops {
        framed(&mut out, |out| encode_op(op, out))?;
    }
    count(&mut out, export.messages.len())?;
    for message in &export.messages {
        framed(&mut out, |out| encode_message(message, now, out))?;
    }
    Ok(out)
}

/// Reads a session. Memory: in proportion to `bytes`, whatever they say.
///
/// # Errors
/// [`CodecError`] for anything but one whole export.
pub fn decode_export(bytes: &[u8], now: Instant) -> Result<SessionExport, CodecError> {
    let (version, mut rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    if *version != VERSION {
        return Err(CodecError::Version { version: *version });
    }
    let client_id: Arc<str> = Arc::from(decode::<&str>(next_frame(&mut rest)?)?);
    let mut ops = Vec::new();
    for _ in 0..next_number(&mut rest)? {
        ops.push(decode_op(next_frame(&mut rest)?)?);
    }
    let mut messages = Vec::new();
    for _ in 0..next_number(&mut rest)? {
        let message = decode_message(next_frame(&mut rest)?, now, Duration::ZERO)?;
        messages.push(Arc::new(message));
    }
    match rest.len() {
        0 => Ok(SessionExport { client_id, ops, messages }),
        bytes => Err(CodecError::Trailing { bytes }),
    }
}

fn framed(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
) -> Result<(), CodecError> {
    let mut record = Vec::new();
    write(&mut record)?;
    count(out, record.len())?;
    out.extend_from_slice(&record);
    Ok(())
}

fn count(out: &mut Vec<u8>, count: usize) -> Result<(), CodecError> {
    let max = u32::MAX as usize;
    let number = u32::try_from(count).map_err(|_| CodecError::TooLarge { bytes: count, max })?;
    out.extend_from_slice(&number.to_be_bytes());
    Ok(())
}

fn next_number(rest: &mut &[u8]) -> Result<u32, CodecError> {
    let short = CodecError::Invalid { field: "length" };
    let (number, tail) = rest.split_first_chunk::<4>().ok_or(short)?;
    *rest = tail;
    Ok(u32::from_be_bytes(*number))
}

fn next_frame<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], CodecError> {
    let len = next_number(rest)? as usize;
    let short = CodecError::Invalid { field: "length" };
    let (frame, tail) = rest.split_at_checked(len).ok_or(short)?;
    *rest = tail;
    Ok(frame)
}
