//! Snapshots: the state as a stream of chunks, each with its length and checksum.
//!
//! ```text
//! chunk  = length of body u32 | kind u8 | crc32 of kind and body u32 | body      (little endian)
//! header = "SPANMQST" | format version u16 | applied index u64                   kind 1, first
//! part   = records, one after another                                            kind 2, any number
//! end    = number of records u64 | digest                                        kind 3, last
//! ```
//! A record is one entity. Records that belong to an entity (subscriptions of a session) follow it.
//! Two kinds can outgrow any command: a route with all its groups, and the reply to a claim, which has
//! all subscriptions of its session.

mod decoder;
mod encode;
mod record;
#[cfg(test)]
mod tests;

pub use decoder::{SnapshotDecoder, SnapshotError};

use crate::state::State;

/// The format written and read.
pub const SNAPSHOT_VERSION: u16 = 1;

pub(crate) const MAGIC: &[u8; 8] = b"SPANMQST";
pub(crate) const CHUNK_HEAD: usize = 9;
/// A body is closed when it has reached this size.
pub(crate) const BODY_TARGET: usize = 256 << 10;
/// The largest chunk that can be read. A snapshot with a larger one must not replace the log.
pub const SNAPSHOT_CHUNK_MAX: usize = 1 << 30;

pub(crate) const KIND_HEADER: u8 = 1;
pub(crate) const KIND_RECORDS: u8 = 2;
pub(crate) const KIND_END: u8 = 3;

/// A state at rest, sharing its tables with the one that goes on.
#[derive(Debug, Clone)]
pub struct Snapshot {
    state: State,
}

impl Snapshot {
    pub(crate) fn new(state: State) -> Self {
        Self { state }
    }

    /// The stream, chunk by chunk of about 256 KiB; made while it is read, so memory stays small.
    pub fn encode_chunks(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        encode::Chunks::new(&self.state)
    }
}

pub(crate) fn chunk(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(CHUNK_HEAD + body.len());
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.push(kind);
    out.extend_from_slice(&checksum(kind, body).to_le_bytes());
    out.extend_from_slice(body);
    out
}

pub(crate) fn checksum(kind: u8, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(body);
    hasher.finalize()
}

impl State {
    /// The state at this index, to be encoded without a lock.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(self.clone())
    }
}
