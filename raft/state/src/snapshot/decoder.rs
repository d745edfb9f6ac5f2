//! Decodes a snapshot from untrusted bytes, which may arrive in pieces of any size (C3).

use crate::codec::{self, CodecError, ENCODED_MAX};
use crate::digest::Digest;
use crate::snapshot::record::Record;
use crate::snapshot::{
    CHUNK_HEAD, KIND_END, KIND_HEADER, KIND_RECORDS, MAGIC, SNAPSHOT_CHUNK_MAX, SNAPSHOT_VERSION,
    checksum,
};
use crate::state::State;

mod restore;

use restore::Restore;

/// Why a snapshot was rejected. No part of it may be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The stream does not start with a SpanMQ snapshot header.
    #[error("the data is not a SpanMQ snapshot")]
    NotASnapshot,
    /// The snapshot has a format version that this build cannot read.
    #[error(
        "snapshot format {found} is not supported, only {SNAPSHOT_VERSION}; use a build that supports it"
    )]
    UnsupportedVersion {
        /// The snapshot's format version.
        found: u16,
    },
    /// The snapshot exceeds the total size limit.
    #[error("the snapshot has more than {limit} bytes; raise the limit if the snapshot is trusted")]
    TooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// A chunk header declares a length above `SNAPSHOT_CHUNK_MAX`.
    #[error("chunk {number} declares {bytes} bytes, which exceeds the limit")]
    ChunkTooLarge {
        /// The chunk's index, starting at 0.
        number: u64,
        /// The declared length.
        bytes: u64,
    },
    /// A chunk is corrupt.
    #[error("chunk {number} has a wrong checksum")]
    Checksum {
        /// The chunk's index, starting at 0.
        number: u64,
    },
    /// A chunk has an unknown kind or is in the wrong position.
    #[error("chunk {number} of kind {kind} is out of place")]
    OutOfPlace {
        /// The chunk's index, starting at 0.
        number: u64,
        /// The chunk's kind byte.
        kind: u8,
    },
    /// A record cannot be decoded.
    #[error("a record in chunk {number} does not decode")]
    Record {
        /// The chunk's index, starting at 0.
        number: u64,
        #[source]
        source: CodecError,
    },
    /// A record is invalid or contradicts earlier records.
    #[error("a record in chunk {number} is inconsistent: {what}")]
    Inconsistent {
        /// The chunk's index, starting at 0.
        number: u64,
        /// A short description of the inconsistency.
        what: &'static str,
    },
    /// The stream ended early.
    #[error("the snapshot is cut off after {chunks} chunks")]
    CutOff {
        /// Number of complete chunks that were read.
        chunks: u64,
    },
    /// The digest of the restored state differs from the digest stored in the snapshot.
    #[error("the snapshot's digest differs from that of its content")]
    DigestMismatch,
}

/// A streaming snapshot decoder. It accepts bytes in pieces of any size and returns the state only
/// if the whole stream is valid.
pub struct SnapshotDecoder {
    pending: Vec<u8>,
    bytes: u64,
    bytes_max: u64,
    number: u64,
    records: u64,
    stage: Stage,
    restore: Restore,
}

#[derive(PartialEq)]
enum Stage {
    Header,
    Records,
    Over(Digest),
}

impl SnapshotDecoder {
    /// Creates a decoder that accepts at most `bytes_max` bytes in total.
    #[must_use]
    pub fn new(bytes_max: u64) -> Self {
        Self {
            pending: Vec::new(),
            bytes: 0,
            bytes_max,
            number: 0,
            records: 0,
            stage: Stage::Header,
            restore: Restore::default(),
        }
    }

    /// Takes the retained payloads that were decoded since the last call and may be moved to disk.
    pub fn take_payloads(&mut self) -> Vec<crate::MovablePayload> {
        std::mem::take(&mut self.restore.payloads)
    }

    /// Feeds the next bytes. Memory grows with the bytes received, not with the length that a chunk
    /// declares.
    ///
    /// # Errors
    /// [`SnapshotError`]; the decoder must not be used afterwards.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        if self.bytes > self.bytes_max {
            return Err(SnapshotError::TooLarge { limit: self.bytes_max });
        }
        self.pending.extend_from_slice(bytes);
        let pending = std::mem::take(&mut self.pending);
        let mut rest: &[u8] = &pending;
        while let Some((kind, body, after)) = self.split(rest)? {
            self.chunk(kind, body)?;
            self.number += 1;
            rest = after;
        }
        self.pending = rest.to_vec();
        Ok(())
    }

    /// Returns the state, if the stream is complete and consistent.
    ///
    /// # Errors
    /// [`SnapshotError::CutOff`], [`SnapshotError::Inconsistent`] or
    /// [`SnapshotError::DigestMismatch`].
    pub fn finish(self) -> Result<State, SnapshotError> {
        let Stage::Over(digest) = self.stage else {
            return Err(SnapshotError::CutOff { chunks: self.number });
        };
        if !self.pending.is_empty() {
            return Err(SnapshotError::OutOfPlace { number: self.number, kind: 0 });
        }
        let number = self.number;
        let state =
            self.restore.finish().map_err(|what| SnapshotError::Inconsistent { number, what })?;
        if state.digest() == digest { Ok(state) } else { Err(SnapshotError::DigestMismatch) }
    }

    /// For fuzzing: returns the state decoded so far without requiring the snapshot's final chunk,
    /// whose digest a fuzzer cannot guess.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn finish_unsealed(self) -> Result<State, &'static str> {
        self.restore.finish()
    }

    /// Splits off the first complete chunk of `bytes`; `None` if more bytes are needed.
    fn split<'a>(&self, bytes: &'a [u8]) -> Result<Option<Chunk<'a>>, SnapshotError> {
        let number = self.number;
        let Some((head, rest)) = bytes.split_first_chunk::<CHUNK_HEAD>() else { return Ok(None) };
        let [a, b, c, d, kind, e, f, g, h] = *head;
        let length = u32::from_le_bytes([a, b, c, d]);
        // Check the first chunk's kind before its length, so that an unrelated file is reported as
        // `NotASnapshot` and not as too large.
        if number == 0 && kind != KIND_HEADER {
            return Err(SnapshotError::NotASnapshot);
        }
        if length as usize > SNAPSHOT_CHUNK_MAX {
            return Err(SnapshotError::ChunkTooLarge { number, bytes: u64::from(length) });
        }
        let Some((body, rest)) = rest.split_at_checked(length as usize) else { return Ok(None) };
        if checksum(kind, body) != u32::from_le_bytes([e, f, g, h]) {
            return Err(SnapshotError::Checksum { number });
        }
        Ok(Some((kind, body, rest)))
    }

    fn chunk(&mut self, kind: u8, body: &[u8]) -> Result<(), SnapshotError> {
        let number = self.number;
        match (&self.stage, kind) {
            (Stage::Header, KIND_HEADER) => {
                self.restore.applied(header(body)?);
                self.stage = Stage::Records;
                Ok(())
            }
            (Stage::Records, KIND_RECORDS) => self.records(body),
            (Stage::Records, KIND_END) => {
                let (records, digest): (u64, Digest) = codec::decode(body)
                    .map_err(|source| SnapshotError::Record { number, source })?;
                if records != self.records {
                    return Err(SnapshotError::Inconsistent { number, what: "number of records" });
                }
                self.stage = Stage::Over(digest);
                Ok(())
            }
            _ => Err(SnapshotError::OutOfPlace { number, kind }),
        }
    }

    fn records(&mut self, mut body: &[u8]) -> Result<(), SnapshotError> {
        let number = self.number;
        while !body.is_empty() {
            let (record, used) =
                record(body).map_err(|source| SnapshotError::Record { number, source })?;
            self.restore
                .record(record)
                .map_err(|what| SnapshotError::Inconsistent { number, what })?;
            self.records += 1;
            body = body.get(used..).unwrap_or_default();
        }
        Ok(())
    }
}

/// A chunk's kind, its body, and the remaining bytes of the stream.
type Chunk<'a> = (u8, &'a [u8], &'a [u8]);

/// Decodes the first record of a chunk's `body` and returns it with its length. A large chunk is
/// decoded with a higher memory limit than a small one.
fn record(body: &[u8]) -> Result<(Record, usize), CodecError> {
    /// The largest factor by which a record's size can grow in bincode's memory accounting: an
    /// integer encoded in one byte counts as eight.
    const GROWTH: usize = size_of::<u64>();
    if body.len() <= ENCODED_MAX / GROWTH {
        codec::decode_prefix::<_, ENCODED_MAX>(body)
    } else {
        codec::decode_prefix::<_, { SNAPSHOT_CHUNK_MAX.saturating_mul(GROWTH) }>(body)
    }
}

fn header(body: &[u8]) -> Result<u64, SnapshotError> {
    let rest = body.strip_prefix(MAGIC).ok_or(SnapshotError::NotASnapshot)?;
    let (version, rest) = rest.split_first_chunk::<2>().ok_or(SnapshotError::NotASnapshot)?;
    let found = u16::from_le_bytes(*version);
    if found != SNAPSHOT_VERSION {
        return Err(SnapshotError::UnsupportedVersion { found });
    }
    let applied = <[u8; 8]>::try_from(rest).map_err(|_| SnapshotError::NotASnapshot)?;
    Ok(u64::from_le_bytes(applied))
}
