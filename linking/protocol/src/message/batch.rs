//! Splits route operations into batches, by entries and by bytes (W-6).

use super::{RouteAction, RouteOp};
use std::collections::VecDeque;

/// Maximum number of entries in an outgoing route batch (W-6).
pub const BATCH_ENTRIES_MAX: usize = 4000;
/// Maximum size of a batch in bytes, even if the remote accepts larger packets (W-6).
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Bytes reserved for the PUBLISH packet's own header and topic (W-6).
const PACKET_OVERHEAD_BYTES: usize = 1024;
/// Lower bound of the batch size limit. A remote that accepts less still gets batches of this size,
/// and refuses them.
const BATCH_BYTES_MIN: usize = 512;

/// Size limits of one route batch, derived from the remote's CONNACK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimits {
    pub entries: usize,
    pub bytes: usize,
}

impl BatchLimits {
    /// `maximum_packet_size` as in CONNACK; `None` when the remote set no limit.
    pub fn for_packet_size(maximum_packet_size: Option<u32>) -> BatchLimits {
        let packet = maximum_packet_size
            .and_then(|size| usize::try_from(size).ok())
            .unwrap_or(BATCH_BYTES_MAX)
            .min(BATCH_BYTES_MAX);
        BatchLimits {
            entries: BATCH_ENTRIES_MAX,
            bytes: packet.saturating_sub(PACKET_OVERHEAD_BYTES).max(BATCH_BYTES_MIN),
        }
    }

    /// These limits, lowered to `bytes` or to the smallest batch size.
    pub(crate) fn at_most(self, bytes: usize) -> BatchLimits {
        BatchLimits { bytes: self.bytes.min(bytes.max(BATCH_BYTES_MIN)), ..self }
    }
}

impl Default for BatchLimits {
    fn default() -> Self {
        BatchLimits::for_packet_size(None)
    }
}

/// Splits route operations into batches that fit the limits. An operation that exceeds them by
/// itself is sent in its own batch, so that the remote's refusal reveals the problem.
#[derive(Debug)]
pub struct Batches {
    ops: VecDeque<RouteOp>,
    limits: BatchLimits,
    overhead: usize,
}

impl Batches {
    pub fn new(
        ops: impl IntoIterator<Item = RouteOp>,
        actor: &str,
        limits: BatchLimits,
    ) -> Batches {
        // Apart from the actor name and the routes, an encoded batch takes less than 64 bytes.
        let overhead = actor.len().saturating_add(64);
        Batches { ops: ops.into_iter().collect(), limits, overhead }
    }

    /// Whether no operations are left to send.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Changes the limits of the remaining batches.
    pub(crate) fn set_limits(&mut self, limits: BatchLimits) {
        self.limits = limits;
    }

    /// Makes the operations of `batch` the next ones again.
    pub(crate) fn put_back(&mut self, batch: Vec<RouteOp>) {
        batch.into_iter().rev().for_each(|op| self.ops.push_front(op));
    }
}

impl Iterator for Batches {
    type Item = Vec<RouteOp>;

    fn next(&mut self) -> Option<Vec<RouteOp>> {
        let first = self.ops.pop_front()?;
        let mut bytes = self.overhead.saturating_add(entry_bytes(&first));
        let mut batch = vec![first];
        while batch.len() < self.limits.entries {
            let bytes_left = self.limits.bytes.saturating_sub(bytes);
            let Some(op) = self.ops.pop_front_if(|op| entry_bytes(op) <= bytes_left) else { break };
            bytes = bytes.saturating_add(entry_bytes(&op));
            batch.push(op);
        }
        Some(batch)
    }
}

/// Encoded size of one route entry: the tuple header, the delete marker if any, and two binaries
/// with their headers.
pub(crate) fn entry_bytes(op: &RouteOp) -> usize {
    let mark = match op.action {
        RouteAction::Add => 0,
        RouteAction::Delete => 2,
    };
    12_usize
        .saturating_add(mark)
        .saturating_add(op.key.filter.len())
        .saturating_add(op.key.id.len())
}
