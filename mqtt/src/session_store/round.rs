//! A *round*: the records of one `write(2)`, and the index updates to apply once they are written.

use std::ops::RangeInclusive;
use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::codec::{CodecError, MessageWriter};
use spanmq_session::{JournalOp, Message, MessageId, OpList, prefetch};

use super::links::LinkBatch;
use super::received::Key;
use super::record::{self, Part};
use crate::clock::expiry_clock_ms;

/// The largest buffer for records that a journal keeps between rounds.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// The room to reserve for each op of a snapshot. It covers an ordinary queue entry.
const OP_BYTES: usize = 32;

/// The index update for one record. Borrows from the batches being written.
pub(super) enum IndexUpdate<'a> {
    Body {
        id: MessageId,
        bytes: u32,
    },
    Ops {
        client_id: &'a Arc<str>,
        ops: &'a [JournalOp],
    },
    /// The ops of one record between `Reset` and `Settle`.
    Part {
        client_id: &'a Arc<str>,
        ops: OpList,
    },
    Forget {
        client_id: &'a Arc<str>,
    },
    /// The journal operations in this record and the following ones replace all earlier operations
    /// of the session.
    Reset {
        client_id: &'a Arc<str>,
    },
    /// Marks the end of the journal operations that replace a session's earlier ones after a
    /// `Reset`. Message bodies that only the replaced operations referenced can then be released.
    Settle,
    /// The record lists which sessions have recently received which QoS 2 messages, so that
    /// duplicates are detected after a failover.
    Received,
    LinkBatch {
        batch: &'a LinkBatch,
        bytes: u32,
    },
    LinkDone {
        run: u64,
        ends: RangeInclusive<u64>,
    },
}

/// Encoded records, concatenated in one buffer.
#[derive(Default)]
pub(super) struct Payloads {
    bytes: Vec<u8>,
    /// The end offset of each record in `bytes`.
    ends: Vec<usize>,
}

impl Payloads {
    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The approximate size of the records, with their headers.
    pub(super) fn bytes_on_disk(&self) -> u64 {
        (self.bytes.len() + 24 * self.ends.len()) as u64
    }

    /// Whether the buffers are small enough to keep between rounds.
    pub(super) fn is_small(&self) -> bool {
        self.bytes.capacity() <= KEPT_BYTES_MAX
    }

    pub(super) fn slices(&self) -> Vec<&[u8]> {
        let mut rest = self.bytes.as_slice();
        let mut start = 0;
        let slice = |end: &usize| {
            let (slice, others) = rest.split_at_checked(end - start).unwrap_or((rest, &[]));
            (rest, start) = (others, *end);
            slice
        };
        self.ends.iter().map(slice).collect()
    }
}

pub(super) struct Round<'a> {
    pub(super) now: Instant,
    now_ms: u64,
    payloads: Payloads,
    /// Index updates, each with the position of its record in this write.
    entries: Vec<(usize, IndexUpdate<'a>)>,
    /// Whether any of these records starts an inbound QoS 2 flow.
    pub(super) begins_qos2: bool,
}

impl<'a> Round<'a> {
    pub(super) fn new() -> Self {
        Self::reusing(Payloads::default())
    }

    /// Starts a round in the buffers of an earlier one.
    pub(super) fn reusing(mut payloads: Payloads) -> Self {
        payloads.bytes.clear();
        payloads.ends.clear();
        Self {
            now: Instant::now(),
            now_ms: expiry_clock_ms(),
            payloads,
            entries: Vec::new(),
            begins_qos2: false,
        }
    }

    /// Takes the collected records and index updates, and leaves the round empty.
    pub(super) fn take(&mut self) -> (Payloads, Vec<(usize, IndexUpdate<'a>)>) {
        self.begins_qos2 = false;
        (std::mem::take(&mut self.payloads), std::mem::take(&mut self.entries))
    }

    /// The position of the next record within this write.
    fn place(&self) -> usize {
        self.payloads.ends.len()
    }

    fn end(&mut self, entry: IndexUpdate<'a>) {
        self.entries.push((self.place(), entry));
        self.payloads.ends.push(self.payloads.bytes.len());
    }

    pub(super) fn messages(&mut self, messages: &[Arc<Message>]) {
        let (prefix, Payloads { bytes, ends }) =
            (record::body_prefix(self.now_ms), &mut self.payloads);
        let (mut writer, mut messages) = (MessageWriter::new(self.now, bytes), messages.iter());
        self.entries.reserve(messages.len());
        while let Some(message) = messages.next() {
            // The messages are in the cache of another core.
            prefetch(messages.clone().map(|it| &**it));
            match writer.write_after(&prefix, message) {
                Ok(record) => {
                    let update = IndexUpdate::Body { id: message.id, bytes: record.len() as u32 };
                    self.entries.push((ends.len(), update));
                    ends.push(record.end);
                }
                Err(error) => {
                    tracing::error!(%error, "a message is too large for the session journal");
                }
            }
        }
    }

    /// Adds a message body that is already encoded.
    pub(super) fn body(&mut self, id: MessageId, payload: &[u8]) {
        self.payloads.bytes.extend_from_slice(payload);
        self.end(IndexUpdate::Body { id, bytes: payload.len() as u32 });
    }

    pub(super) fn ops(&mut self, client_id: &'a Arc<str>, mut ops: &'a [JournalOp]) {
        self.begins_qos2 |= ops.iter().any(|op| matches!(op, JournalOp::Qos2Begun { .. }));
        while !ops.is_empty() {
            let encoded = record::ops(client_id, ops, &mut self.payloads.bytes);
            let count = encoded.as_ref().map_or(1, |count| *count);
            let (these, others) = ops.split_at_checked(count).unwrap_or((ops, &[]));
            ops = others;
            match encoded {
                Ok(_) => self.end(IndexUpdate::Ops { client_id, ops: these }),
                Err(error) => too_large(client_id, &error),
            }
        }
    }

    pub(super) fn replace(&mut self, client_id: &'a Arc<str>, ops: OpList) {
        if ops.is_empty() {
            return self.forget(client_id);
        }
        self.payloads.bytes.reserve(ops.len() * OP_BYTES);
        self.entries.push((self.place(), IndexUpdate::Reset { client_id }));
        let (first, mut parts) = (self.place(), ops.into_parts().peekable());
        while let Some(ops) = parts.next() {
            self.snapshot_part(client_id, ops, first, parts.peek().is_none());
        }
        self.entries.push((self.place(), IndexUpdate::Settle));
    }

    /// Adds ops to the snapshot that begins at position `first`. They usually fit into one record.
    fn snapshot_part(&mut self, client_id: &'a Arc<str>, ops: OpList, first: usize, is_last: bool) {
        let unpacked = ops.unpacked();
        let mut rest = &*unpacked;
        loop {
            let part = Part { is_first: self.place() == first, is_last };
            match record::whole(client_id, part, rest, &mut self.payloads.bytes) {
                Ok(count) if count == ops.len() => break,
                Ok(count) => {
                    let ops = rest.iter().take(count).cloned().collect();
                    self.end(IndexUpdate::Part { client_id, ops });
                    if count == rest.len() {
                        return;
                    }
                    rest = rest.get(count..).unwrap_or_default();
                }
                Err(error) => {
                    too_large(client_id, &error);
                    rest = rest.get(1..).unwrap_or_default();
                }
            }
        }
        drop(unpacked);
        self.end(IndexUpdate::Part { client_id, ops });
    }

    /// Adds an encoded record that the index does not track.
    pub(super) fn unindexed(&mut self, record: &[u8]) {
        self.payloads.bytes.extend_from_slice(record);
        self.payloads.ends.push(self.payloads.bytes.len());
    }

    pub(super) fn received(&mut self, keys: &[Key]) {
        record::received(keys, &mut self.payloads.bytes);
        self.end(IndexUpdate::Received);
    }

    pub(super) fn link_batch(&mut self, batch: &'a LinkBatch) {
        let start = self.payloads.bytes.len();
        record::link_batch(batch, &mut self.payloads.bytes);
        self.end(IndexUpdate::LinkBatch {
            batch,
            bytes: (self.payloads.bytes.len() - start) as u32,
        });
    }

    pub(super) fn link_done(&mut self, run: u64, ends: RangeInclusive<u64>) {
        record::link_done(run, &ends, &mut self.payloads.bytes);
        self.end(IndexUpdate::LinkDone { run, ends });
    }

    pub(super) fn forget(&mut self, client_id: &'a Arc<str>) {
        record::forget(client_id, &mut self.payloads.bytes);
        self.end(IndexUpdate::Forget { client_id });
    }
}

fn too_large(client_id: &str, error: &CodecError) {
    tracing::error!(%error, client_id, "a session change is too large for the session journal");
}
