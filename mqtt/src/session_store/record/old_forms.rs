//! Decodes the journal records that only builds up to 0.1.0 have written.

use std::sync::Arc;

use spanmq_session::codec::decode_op;

use super::{Read, RecordError};

/// Record kind: a single session op.
const OP: u8 = 1;
/// Record kind: discards all earlier ops of a session.
const RESET: u8 = 3;

/// Decodes a record of this kind, given its client ID and the bytes after that.
pub(super) fn decode(kind: u8, (client_id, rest): (Arc<str>, &[u8])) -> Result<Read, RecordError> {
    match kind {
        OP => Ok(Read::Ops { client_id, ops: vec![decode_op(rest)?] }),
        RESET => Ok(Read::Reset { client_id }),
        _ => Err(RecordError::Form),
    }
}

#[cfg(test)]
mod tests {
    use spanmq_clock::Instant;
    use spanmq_session::JournalOp;

    use super::super::{Read, decode};

    #[test]
    fn single_operation_and_reset_are_decoded() {
        let (op, mut bytes) = (JournalOp::Dropped { seq: 9 }, vec![1, 1, 0, 1, b'c']);
        spanmq_session::codec::encode_op(&op, &mut bytes).unwrap();
        let read = decode(&bytes, Instant::now(), 5).unwrap();
        assert!(matches!(read, Read::Ops { client_id, ops } if &*client_id == "c" && ops == [op]));
        let read = decode(&[1, 3, 0, 1, b'c'], Instant::now(), 5).unwrap();
        assert!(matches!(read, Read::Reset { client_id } if &*client_id == "c"));
    }
}
