//! The binary encoding of everything that this crate stores or sends. No other module uses bincode.
//!
//! Each record is a format version byte followed by bincode in its standard configuration. Any
//! change to an encoded type needs a new version; golden-byte tests catch accidental changes.
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod message;
mod old_forms;

pub use message::{
    BURST_REST_MAX, BurstRest, BurstWriter, MessageReader, MessageWriter, decode_message,
    encode_message,
};

use std::sync::Arc;
use std::time::Duration;

use bincode::serde::BorrowCompat;
use bincode::{BorrowDecode, Encode};
use serde::Deserialize;
use spanmq_clock::Instant;

use crate::{JournalOp, SessionExport};

/// Maximum record size in bytes. It does not apply to a whole session export, which the caller
/// limits. Messages near this size do not fit into a cluster port frame either.
pub const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The format version that this release writes in every record.
const VERSION: u8 = 1;

/// Appends a record to `out`. On error, `out` is unchanged.
fn encode(value: &impl Encode, out: &mut Vec<u8>) -> Result<(), CodecError> {
    encode_with(out, |out| append(value, out))
}

/// Like [`encode`], but the closure `write` appends the body of the record.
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

/// Soft size limit of a record that holds several values: no further value is added once the record
/// has exceeded it.
const BATCH_RECORD_BYTES: usize = 1024 * 1024;

/// Appends one record that holds a prefix of `values`, and returns the length of that prefix.
fn encode_some(values: &[impl Encode], out: &mut Vec<u8>) -> Result<usize, CodecError> {
    let start = out.len();
    out.push(VERSION);
    for (count, value) in values.iter().enumerate() {
        let end = out.len();
        if end - start > BATCH_RECORD_BYTES {
            return Ok(count);
        }
        let result = append(value, out);
        let bytes = out.len() - end;
        let refused = match result {
            Ok(()) if bytes < RECORD_BYTES_MAX => continue,
            Ok(()) => CodecError::TooLarge { bytes, max: RECORD_BYTES_MAX },
            Err(error) => error,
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

/// Decodes a multi-value record that spans all of `bytes`.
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

/// Decodes a record that spans all of `bytes`.
fn decode<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    decode_last(body(bytes)?)
}

/// Checks the version byte of a record, and returns the bytes after it.
#[inline]
fn body(bytes: &[u8]) -> Result<&[u8], CodecError> {
    match bytes.split_first() {
        Some((&VERSION, body)) => Ok(body),
        Some((&version, _)) => Err(CodecError::Version { version }),
        None => Err(CodecError::Empty),
    }
}

/// Decodes the first value of `bytes`, and returns it with the remaining bytes.
#[inline]
fn decode_first<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), CodecError> {
    let config = bincode::config::standard().with_limit::<RECORD_BYTES_MAX>();
    let (value, used) = bincode::borrow_decode_from_slice(bytes, config)
        .map_err(|source| CodecError::Decode { source })?;
    Ok((value, bytes.get(used..).unwrap_or_default()))
}

/// Decodes a value, and fails if any bytes follow it.
fn decode_last<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    match decode_first(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(CodecError::Trailing { bytes: rest.len() }),
    }
}

/// Why a record could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The record has no bytes, not even the version.
    #[error("the record is empty")]
    Empty,
    /// The record was written by a release with another format version.
    #[error("the record has format version {version}, this release reads version 1")]
    Version {
        /// The version found in the record.
        version: u8,
    },
    /// The record is malformed or exceeds the size limit.
    #[error("the record cannot be read")]
    Decode {
        /// The decoder's error.
        #[source]
        source: bincode::error::DecodeError,
    },
    /// Unexpected bytes follow the record.
    #[error("{bytes} bytes follow the record")]
    Trailing {
        /// The number of trailing bytes.
        bytes: usize,
    },
    /// A field has a value that is not valid for its type.
    #[error("the record's {field} is not valid")]
    Invalid {
        /// The name of the invalid field.
        field: &'static str,
    },
    /// Encoding failed, which is not expected for any value that this release creates.
    #[error("the record cannot be written")]
    Encode {
        /// The encoder's error.
        #[source]
        source: bincode::error::EncodeError,
    },
    /// The record exceeds the size limit, so it could not be decoded again.
    #[error("the record has {bytes} bytes, but the limit is {max}")]
    TooLarge {
        /// The size of the record in bytes.
        bytes: usize,
        /// The size limit in bytes.
        max: usize,
    },
}

/// Appends an encoded journal operation to `out`.
///
/// # Errors
/// [`CodecError::TooLarge`]; `out` is unchanged then.
pub fn encode_op(op: &JournalOp, out: &mut Vec<u8>) -> Result<(), CodecError> {
    encode(op, out)
}

/// Decodes one journal operation.
///
/// # Errors
/// [`CodecError`] unless `bytes` is exactly one valid record.
pub fn decode_op(bytes: &[u8]) -> Result<JournalOp, CodecError> {
    decode(bytes).map(|BorrowCompat(op)| op)
}

/// Appends a prefix of `ops` to `out` as one record of moderate size. Returns the number of
/// operations written, which is at least one.
///
/// # Errors
/// [`CodecError::TooLarge`] if the first operation alone is too large; `out` is unchanged then.
pub fn encode_ops(ops: &[JournalOp], out: &mut Vec<u8>) -> Result<usize, CodecError> {
    encode_some(ops, out)
}

/// Decodes a record written by [`encode_ops`].
///
/// # Errors
/// [`CodecError`] unless `bytes` is exactly one valid record.
pub fn decode_ops(bytes: &[u8]) -> Result<Vec<JournalOp>, CodecError> {
    decode_all(bytes)
}

/// Encodes a session export: the version, then records for the client ID, the operations and the
/// messages. Each record is prefixed with its length (four bytes, big-endian), each list with its
/// count.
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

/// Decodes a session export. Memory use is proportional to `bytes`, whatever lengths they claim.
///
/// # Errors
/// [`CodecError`] unless `bytes` is exactly one valid export.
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
