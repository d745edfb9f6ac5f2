//! Stores batches of link buffers in the journal, so that they are replicated with it. The journal
//! treats them as opaque message bodies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_session::MessageId;
use spanmq_state::NodeId;

use super::bodies::Bodies;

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

/// The made-up message ID under which the journal indexes a batch of a link buffer, as if the batch
/// were a message body.
pub(super) fn body_id(run: u64, end: u64) -> MessageId {
    MessageId((u128::from(run) << 64 | u128::from(end)).to_be_bytes())
}

/// The link batches that the journal keeps, by buffer. Bounded by the limits of their buffers.
#[derive(Debug, Default)]
pub(super) struct LinkBatches(BTreeMap<u64, (BufferId, BTreeSet<u64>)>);

impl LinkBatches {
    pub(super) fn keep(&mut self, batch: &LinkBatch, bodies: &mut Bodies) -> MessageId {
        let (_, ends) = self
            .0
            .entry(batch.buffer.run)
            .or_insert_with(|| (batch.buffer.clone(), BTreeSet::new()));
        let id = body_id(batch.buffer.run, batch.end);
        if ends.insert(batch.end) {
            bodies.need(id);
        }
        id
    }

    pub(super) fn release(&mut self, run: u64, done: RangeInclusive<u64>, bodies: &mut Bodies) {
        let Some((_, ends)) = self.0.get_mut(&run) else { return };
        ends.extract_if(done, |_| true).for_each(|end| bodies.release(body_id(run, end)));
        if ends.is_empty() {
            self.0.remove(&run);
        }
    }

    /// Each buffer with the end position of its oldest batch, sorted by that position.
    pub(super) fn buffers(&self) -> Vec<(BufferId, u64)> {
        let mut all: Vec<_> =
            self.0.values().filter_map(|(id, ends)| Some((id.clone(), *ends.first()?))).collect();
        all.sort_by_key(|(_, oldest)| *oldest);
        all
    }

    /// The body IDs of a buffer's batches that end after position `after`, in order.
    pub(super) fn ending_after(&self, run: u64, after: u64) -> impl Iterator<Item = MessageId> {
        let ends = self
            .0
            .get(&run)
            .into_iter()
            .flat_map(move |(_, ends)| ends.range(after.saturating_add(1)..));
        ends.map(move |end| body_id(run, *end))
    }
}
