//! Snapshots: the state as a stream of chunks, each with its length and checksum.
//!
//! ```text
//! chunk  = length of body u32 | kind u8 | crc32 of kind and body u32 | body      (little endian)
//! header = "SPANMQST" | format version u16 | applied index u64                   kind 1, first
//! part   = records, one after another                                            kind 2, any number
//! end    = number of records u64 | digest                                        kind 3, last
//! ```
//! A record holds one entity. Dependent records, such as a session's subscriptions, follow their
//! parent. Two kinds of record can be larger than any command: a route with all its groups, and the
//! reply to a claim, which contains all subscriptions of the session.

mod decoder;
mod encode;
mod record;
#[cfg(test)]
mod tests;

pub use decoder::{SnapshotDecoder, SnapshotError};

use crate::state::State;

/// The snapshot format version that this build writes and reads.
pub const SNAPSHOT_VERSION: u16 = 1;

pub(crate) const MAGIC: &[u8; 8] = b"SPANMQST";
pub(crate) const CHUNK_HEAD: usize = 9;
/// A chunk is finished once its body reaches this size.
pub(crate) const BODY_TARGET: usize = 256 << 10;
/// Maximum size of a chunk that can be decoded. A snapshot with a larger chunk is unreadable, so
/// the log entries that it covers must not be purged.
pub const SNAPSHOT_CHUNK_MAX: usize = 1 << 30;

pub(crate) const KIND_HEADER: u8 = 1;
pub(crate) const KIND_RECORDS: u8 = 2;
pub(crate) const KIND_END: u8 = 3;

/// An immutable copy of the state. It shares its tables with the live state (copy-on-write).
#[derive(Debug, Clone)]
pub struct Snapshot {
    state: State,
}

impl Snapshot {
    pub(crate) fn new(state: State) -> Self {
        Self { state }
    }

    /// Encodes the snapshot in chunks of about 256 KiB. Chunks are produced lazily, so memory use
    /// stays small.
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
    /// A cheap lower bound for the size of a snapshot in bytes, which follows its growth and shrinking.
    #[must_use]
    pub fn weight(&self) -> u64 {
        const RECORD_BYTES_MIN: u64 = 16;
        let records = self.retained.count()
            + self.sessions.count()
            + self.routes.filters()
            + self.access.iter().len() as u64;
        self.retained.bytes() + records * RECORD_BYTES_MIN
    }

    /// Takes a cheap snapshot of the current state, which can then be encoded without holding a
    /// lock.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(self.clone())
    }
}
