//! The format of journal records. Each starts with a version and a kind; a message body also has
//! its write time.

mod old_forms;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::codec::{CodecError, decode_message, decode_ops, encode_ops};
use spanmq_session::{JournalOp, Message};

use super::links::{LinkBatch, numbers};
use super::received::Key;

const VERSION: u8 = 1;
// Kinds 1 and 3 are in `old_forms`.
const BODY: u8 = 0;
const FORGET: u8 = 2;
const OPS: u8 = 4;
/// Record kind: a snapshot of all journal operations of a session, replacing all earlier ones.
const WHOLE: u8 = 5;
/// Record kind: the recent QoS 2 deliveries, for duplicate detection after a failover. Replaces
/// earlier records of this kind. Only in journals that were replicated.
const RECEIVED: u8 = 6;
/// Record kind: a batch of messages from a link's buffer, needed until a `LINK_DONE` record covers
/// it. Only in journals that were replicated.
const LINK_BATCH: u8 = 7;
const LINK_DONE: u8 = 8;
/// Record kind: a part of a hand-over, which `handover` decodes.
const HANDOVER: u8 = 9;
pub(super) const HANDOVER_PREFIX: [u8; 2] = [VERSION, HANDOVER];
/// The first record of a file. Mirrors start a file there too, so that they can delete the same
/// files as their primary. It ends a session that cannot exist, so recovery ignores it.
pub(super) const FILE_START: [u8; 6] = [VERSION, FORGET, 0, 2, 0, 0];

/// A decoded journal record.
#[derive(Debug)]
pub(super) enum Read {
    Body(Box<Message>),
    Handover,
    Received(Vec<Key>),
    LinkBatch(LinkBatch),
    LinkDone {
        run: u64,
        ends: RangeInclusive<u64>,
    },
    Ops {
        client_id: Arc<str>,
        ops: Vec<JournalOp>,
    },
    Forget {
        client_id: Arc<str>,
    },
    /// An old form, which discards all earlier ops of a session.
    Reset {
        client_id: Arc<str>,
    },
    Whole {
        client_id: Arc<str>,
        part: Part,
        ops: Vec<JournalOp>,
    },
}

/// A record's position in a session snapshot that spans several records. The snapshot is valid only
/// if all parts are present, because a node may crash while writing them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) is_first: bool,
    pub(super) is_last: bool,
}

/// Why a record cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The record is truncated, or has an unknown version or kind.
    #[error("a record of the session journal has an unknown format")]
    Form,
    /// The message or ops in the record cannot be decoded.
    #[error("a record of the session journal cannot be read")]
    Content(#[from] CodecError),
}

/// The start of the record of a message body, before the encoded message.
pub(super) fn body_prefix(now_ms: u64) -> [u8; 10] {
    let [a, b, c, d, e, f, g, h] = now_ms.to_be_bytes();
    [VERSION, BODY, a, b, c, d, e, f, g, h]
}

/// Appends a record with as many of the session's ops as fit to `out`, and returns their number.
///
/// # Errors
/// The first op exceeds the size limit; `out` is then unchanged.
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

/// Like [`ops`], but appends part of a snapshot that replaces the session's earlier ops. The
/// record is the last one if `part` is, and all `ops` fit.
///
/// # Errors
/// As [`ops`].
pub(super) fn whole(
    client_id: &str,
    part: Part,
    ops: &[JournalOp],
    out: &mut Vec<u8>,
) -> Result<usize, CodecError> {
    let start = out.len();
    out.extend([VERSION, WHOLE, 0]);
    put_client(client_id, out);
    let count = encode_ops(ops, out).inspect_err(|_| out.truncate(start))?;
    if let Some(flags) = out.get_mut(start + 2) {
        *flags = u8::from(part.is_first) | u8::from(part.is_last && count == ops.len()) << 1;
    }
    Ok(count)
}

/// Appends a record that ends a session to `out`.
pub(super) fn forget(client_id: &str, out: &mut Vec<u8>) {
    out.extend([VERSION, FORGET]);
    put_client(client_id, out);
}

/// Appends a record that lists the recent QoS 2 deliveries, for duplicate detection, to `out`.
pub(super) fn received(keys: &[Key], out: &mut Vec<u8>) {
    out.extend([VERSION, RECEIVED]);
    out.extend_from_slice(keys.as_flattened());
}

/// Appends a record with a batch of messages from a link's buffer to `out`.
pub(super) fn link_batch(batch: &LinkBatch, out: &mut Vec<u8>) {
    out.extend([VERSION, LINK_BATCH]);
    batch.encode(out);
}

/// Appends a record to `out` that marks a range of a link's message batches as no longer needed.
pub(super) fn link_done(run: u64, ends: &RangeInclusive<u64>, out: &mut Vec<u8>) {
    out.extend([VERSION, LINK_DONE]);
    out.extend([run, *ends.start(), *ends.end()].map(u64::to_be_bytes).as_flattened());
}

fn put_client(client_id: &str, out: &mut Vec<u8>) {
    let len = u16::try_from(client_id.len()).expect("client ids come from MQTT strings");
    out.extend(len.to_be_bytes());
    out.extend(client_id.as_bytes());
}

/// Decodes a record. `now_ms` is the current expiry clock time; the time since the record was
/// written counts towards the message's expiry.
///
/// # Errors
/// [`RecordError`] if the record is malformed.
pub(super) fn decode(bytes: &[u8], now: Instant, now_ms: u64) -> Result<Read, RecordError> {
    let (&[version, kind], rest) = bytes.split_first_chunk::<2>().ok_or(RecordError::Form)?;
    if version != VERSION {
        return Err(RecordError::Form);
    }
    match kind {
        BODY => {
            let (written, rest) = rest.split_first_chunk::<8>().ok_or(RecordError::Form)?;
            let written = u64::from_be_bytes(*written);
            let waited =
                crate::clock::since_start_ms(now_ms, Some(written)).saturating_sub(written);
            let message = decode_message(rest, now, Duration::from_millis(waited))?;
            Ok(Read::Body(Box::new(message)))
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
        HANDOVER => Ok(Read::Handover),
        RECEIVED => Ok(Read::Received(rest.as_chunks().0.to_vec())),
        LINK_BATCH => LinkBatch::decode(rest).map(Read::LinkBatch).ok_or(RecordError::Form),
        LINK_DONE => {
            let ([run, first, last], _) = numbers(rest).ok_or(RecordError::Form)?;
            Ok(Read::LinkDone { run, ends: first..=last })
        }
        FORGET => Ok(Read::Forget { client_id: take_client(rest)?.0 }),
        _ => old_forms::decode(kind, take_client(rest)?),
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
    fn journal_record_of_several_operations_decodes_unless_cut_off_inside_one() {
        let ops = vec![JournalOp::Dropped { seq: 9 }, JournalOp::Acked { seq: 300, packet_id: 4 }];
        let mut bytes = Vec::new();
        assert_eq!(super::ops("c", &ops, &mut bytes).unwrap(), 2);
        assert_eq!(read_ops(&bytes).unwrap(), ("c".into(), ops));
        for len in (0..bytes.len()).filter(|len| *len != 6 && *len != 8) {
            assert!(decode(&bytes[..len], Instant::now(), 5).is_err(), "{len}");
        }
    }
}
