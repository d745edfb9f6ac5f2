//! The journal's records: a version, a kind, and the wall clock of their writing.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::codec::{
    CodecError, decode_message, decode_op, decode_ops, encode_message, encode_ops,
};
use spanmq_session::{JournalOp, Message};

use super::links::{LinkBatch, numbers};
use super::received::Key;

const VERSION: u8 = 1;
const BODY: u8 = 0;
/// One op, of earlier releases.
const OP: u8 = 1;
const FORGET: u8 = 2;
/// The session's ops begin anew behind this record. Of earlier releases.
const RESET: u8 = 3;
const OPS: u8 = 4;
/// All ops of a session, in the place of those before.
const WHOLE: u8 = 5;
/// The latest QoS 2 deliveries, in the place of all before. Only in journals that have had copies.
const RECEIVED: u8 = 6;
/// A batch of a link buffer, and the end of some. Only in such journals, too.
const LINK_BATCH: u8 = 7;
const LINK_DONE: u8 = 8;

/// A record as read.
#[derive(Debug)]
pub(super) enum Read {
    Body(Box<Message>),
    Received(Vec<Key>),
    LinkBatch(LinkBatch),
    LinkDone { run: u64, ends: RangeInclusive<u64> },
    Ops { client_id: Arc<str>, ops: Vec<JournalOp> },
    Forget { client_id: Arc<str> },
    Reset { client_id: Arc<str> },
    Whole { client_id: Arc<str>, part: Part, ops: Vec<JournalOp> },
}

/// A long session takes several records, which count only if all are there: a node may die while
/// they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) is_first: bool,
    pub(super) is_last: bool,
}

/// Why a record cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// Cut off, or of another release.
    #[error("a record of the session journal has an unknown form")]
    Form,
    /// Its content.
    #[error("a record of the session journal cannot be read")]
    Content(#[from] CodecError),
}

/// Appends a body to `out`.
///
/// # Errors
/// It is above its limit; `out` is unchanged then.
pub(super) fn body(
    message: &Message,
    now: Instant,
    now_ms: u64,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let start = out.len();
    out.extend([VERSION, BODY]);
    out.extend(now_ms.to_be_bytes());
    encode_message(message, now, out).inspect_err(|_| out.truncate(start))
}

/// Appends changes of a session to `out`, as many as fit into a record; yields how many.
///
/// # Errors
/// The first is above its limit; `out` is unchanged then.
pub(super) fn ops(
    client_id: &str,
    ops: &[JournalOp],
    out: &mut Vec<u8>,
) -> Result<usize, CodecError> {
    let start = out.len();
    out.extend([VERSION, OPS]);
    put_client(client_id, out);
    encode_ops(ops, out).inspect_err(|_| out.truncate(start))
}

/// Appends ops that take the place of all before to `out`, as [`ops`] does.
///
/// # Errors
/// As [`ops`].
pub(super) fn whole(
    client_id: &str,
    is_first: bool,
    ops: &[JournalOp],
    out: &mut Vec<u8>,
) -> Result<usize, CodecError> {
    let start = out.len();
    out.extend([VERSION, WHOLE, 0]);
    put_client(client_id, out);
    let count = encode_ops(ops, out).inspect_err(|_| out.truncate(start))?;
    if let Some(part) = out.get_mut(start + 2) {
        *part = u8::from(is_first) | u8::from(count == ops.len()) << 1;
    }
    Ok(count)
}

/// Appends the end of a session to `out`.
pub(super) fn forget(client_id: &str, out: &mut Vec<u8>) {
    out.extend([VERSION, FORGET]);
    put_client(client_id, out);
}

/// Appends the latest QoS 2 deliveries to `out`.
pub(super) fn received(keys: &[Key], out: &mut Vec<u8>) {
    out.extend([VERSION, RECEIVED]);
    out.extend_from_slice(keys.as_flattened());
}

/// Appends a batch of a link buffer to `out`.
pub(super) fn link_batch(batch: &LinkBatch, out: &mut Vec<u8>) {
    out.extend([VERSION, LINK_BATCH]);
    batch.encode(out);
}

/// Appends the end of such batches to `out`.
pub(super) fn link_done(run: u64, ends: &RangeInclusive<u64>, out: &mut Vec<u8>) {
    out.extend([VERSION, LINK_DONE]);
    out.extend([run, *ends.start(), *ends.end()].map(u64::to_be_bytes).as_flattened());
}

fn put_client(client_id: &str, out: &mut Vec<u8>) {
    let len = u16::try_from(client_id.len()).expect("client ids come from MQTT strings");
    out.extend(len.to_be_bytes());
    out.extend(client_id.as_bytes());
}

/// Decodes a record. `expiry_clock_ms` is the present time; what passed since it was written counts as
/// the message's waiting.
///
/// # Errors
/// [`RecordError`].
pub(super) fn decode(bytes: &[u8], now: Instant, now_ms: u64) -> Result<Read, RecordError> {
    let (&[version, kind], rest) = bytes.split_first_chunk::<2>().ok_or(RecordError::Form)?;
    if version != VERSION {
        return Err(RecordError::Form);
    }
    match kind {
        BODY => {
            let (written, rest) = rest.split_first_chunk::<8>().ok_or(RecordError::Form)?;
            let waited = now_ms.saturating_sub(u64::from_be_bytes(*written));
            let message = decode_message(rest, now, Duration::from_millis(waited))?;
            Ok(Read::Body(Box::new(message)))
        }
        OP => {
            let (client_id, rest) = take_client(rest)?;
            Ok(Read::Ops { client_id, ops: vec![decode_op(rest)?] })
        }
        OPS => {
            let (client_id, rest) = take_client(rest)?;
            Ok(Read::Ops { client_id, ops: decode_ops(rest)? })
        }
        WHOLE => {
            let (&part, rest) = rest.split_first().ok_or(RecordError::Form)?;
            let part = Part { is_first: part & 1 != 0, is_last: part & 2 != 0 };
            let (client_id, rest) = take_client(rest)?;
            Ok(Read::Whole { client_id, part, ops: decode_ops(rest)? })
        }
        RECEIVED => Ok(Read::Received(rest.as_chunks().0.to_vec())),
        LINK_BATCH => LinkBatch::decode(rest).map(Read::LinkBatch).ok_or(RecordError::Form),
        LINK_DONE => {
            let ([run, first, last], _) = numbers(rest).ok_or(RecordError::Form)?;
            Ok(Read::LinkDone { run, ends: first..=last })
        }
        FORGET => Ok(Read::Forget { client_id: take_client(rest)?.0 }),
        RESET => Ok(Read::Reset { client_id: take_client(rest)?.0 }),
        _ => Err(RecordError::Form),
    }
}

fn take_client(bytes: &[u8]) -> Result<(Arc<str>, &[u8]), RecordError> {
    let (len, rest) = bytes.split_first_chunk::<2>().ok_or(RecordError::Form)?;
    let len = usize::from(u16::from_be_bytes(*len));
    let (client_id, rest) = rest.split_at_checked(len).ok_or(RecordError::Form)?;
    let client_id = std::str::from_utf8(client_id).map_err(|_| RecordError::Form)?;
    Ok((client_id.into(), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_ops(bytes: &[u8]) -> Result<(Arc<str>, Vec<JournalOp>), RecordError> {
        match decode(bytes, Instant::now(), 5)? {
            Read::Ops { client_id, ops } => Ok((client_id, ops)),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_record_reads_back_and_one_that_is_cut_within_an_op_is_refused() {
        let ops = vec![JournalOp::Dropped { seq: 9 }, JournalOp::Acked { seq: 300, packet_id: 4 }];
        let mut bytes = Vec::new();
        assert_eq!(super::ops("c", &ops, &mut bytes).unwrap(), 2);
        assert_eq!(read_ops(&bytes).unwrap(), ("c".into(), ops));
        for len in (0..bytes.len()).filter(|len| *len != 6 && *len != 8) {
            assert!(decode(&bytes[..len], Instant::now(), 5).is_err(), "{len}");
        }
    }

    #[test]
    fn a_record_of_one_op_as_earlier_releases_wrote_it_is_read() {
        let op = JournalOp::Dropped { seq: 9 };
        let mut bytes = vec![1, 1, 0, 1, b'c'];
        spanmq_session::codec::encode_op(&op, &mut bytes).unwrap();
        assert_eq!(read_ops(&bytes).unwrap(), ("c".into(), vec![op]));
    }
}
