//! Everything this crate stores or sends, in bytes: the only place that knows bincode.
//!
//! Each record begins with its format version, then bincode's standard configuration. A change of
//! any encoded type is a new version; the golden bytes in the tests notice one that is not meant.
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod message;

pub use message::{
    BURST_MESSAGE_BYTES_MAX, BURST_REST_MAX, BurstRest, BurstWriter, MessageReader, MessageWriter,
    decode_message, encode_message,
};

use std::sync::Arc;
use std::time::Duration;

use bincode::serde::{BorrowCompat, Compat};
use bincode::{BorrowDecode, Encode};
use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;

use crate::{JournalOp, SessionExport};

/// Bytes of the largest record but an export, which is bounded by the caller. Messages near this size do
/// not fit the frames of the cluster port either.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The version of each record of this release.
const VERSION: u8 = 1;

/// Appends a record to `out`; on an error `out` is as before.
fn encode(value: &impl Encode, out: &mut Vec<u8>) -> Result<(), CodecError> {
    encode_with(out, |out| append(value, out))
}

/// As [`encode`], with what `write` appends.
#[inline]
fn encode_with(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
) -> Result<(), CodecError> {
    let start = out.len();
    out.push(VERSION);
    let result = write(out);
    let bytes = out.len() - start;
    let error = match result {
        Ok(()) if bytes <= RECORD_BYTES_MAX => return Ok(()),
        Ok(()) => CodecError::TooLarge { bytes, max: RECORD_BYTES_MAX },
        Err(error) => error,
    };
    out.truncate(start);
    Err(error)
}

#[inline]
fn append(value: &impl Encode, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let result = bincode::encode_into_std_write(value, out, bincode::config::standard());
    result.map(drop).map_err(|source| CodecError::Encode { source })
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
    let mut rest = body(bytes)?;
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
    decode_last(body(bytes)?)
}

/// What follows the version of a record.
#[inline]
fn body(bytes: &[u8]) -> Result<&[u8], CodecError> {
    match bytes.split_first() {
        Some((&VERSION, body)) => Ok(body),
        Some((&version, _)) => Err(CodecError::Version { version }),
        None => Err(CodecError::Empty),
    }
}

/// Reads the first value of `bytes`, and yields it with the rest.
#[inline]
fn decode_first<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), CodecError> {
    let config = bincode::config::standard().with_limit::<RECORD_BYTES_MAX>();
    let (value, used) = bincode::borrow_decode_from_slice(bytes, config)
        .map_err(|source| CodecError::Decode { source })?;
    Ok((value, bytes.get(used..).unwrap_or_default()))
}

/// Reads a value that fills `bytes`.
fn decode_last<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    match decode_first(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(CodecError::Trailing { bytes: rest.len() }),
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
    let mut rest = body(bytes)?;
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
