//! The batches of link buffers, which are stored in the journal so that they are replicated with it.

use std::sync::Arc;

use bytes::Bytes;
use spanmq_state::NodeId;

/// Identifies the buffer of one link on one node, from when it is opened until it is closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BufferId {
    /// The node that owns the buffer.
    pub node: NodeId,
    /// The link's name. The buffer of a class is named `<link>/<name of the class's log>`.
    pub link: Arc<str>,
    /// A random number that distinguishes this opening of the buffer from earlier ones.
    pub run: u64,
}

/// The data of one write to a link buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkBatch {
    /// The buffer that the batch belongs to.
    pub buffer: BufferId,
    /// The batch's end position in the buffer; it increases with each batch.
    pub end: u64,
    /// The content of the batch, which the journal does not interpret.
    pub bytes: Bytes,
}

impl LinkBatch {
    /// Appends the stored form: node, run, end, the length-prefixed link name, and the content.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let BufferId { node, link, run } = &self.buffer;
        out.extend([*node, *run, self.end, link.len() as u64].map(u64::to_be_bytes).as_flattened());
        out.extend_from_slice(link.as_bytes());
        out.extend_from_slice(&self.bytes);
    }

    /// Decodes a batch written by `encode`.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let ([node, run, end, len], rest) = numbers(bytes)?;
        let (link, rest) = rest.split_at_checked(usize::try_from(len).ok()?)?;
        let buffer = BufferId { node, link: std::str::from_utf8(link).ok()?.into(), run };
        Some(Self { buffer, end, bytes: Bytes::copy_from_slice(rest) })
    }
}

/// Reads `N` big-endian `u64` values, and returns them with the remaining bytes.
pub(super) fn numbers<const N: usize>(bytes: &[u8]) -> Option<([u64; N], &[u8])> {
    let (head, rest) = bytes.split_at_checked(N * 8)?;
    Some((head.as_chunks().0.first_chunk::<N>()?.map(u64::from_be_bytes), rest))
}
