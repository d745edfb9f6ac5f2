//! Errors of the session store.

use spanmq_segment::SegmentError;

use super::record::RecordError;

/// Why the store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The journal's files were not passed to the broker.
    #[error("the files of the session journal are in use")]
    NoFiles,
    /// The journal's segment files cannot be opened or read.
    #[error("the session journal cannot be opened")]
    Segment(#[from] SegmentError),
    /// A journal record cannot be decoded.
    #[error("record {sequence} of the session journal cannot be used")]
    Record {
        /// The sequence number of the record.
        sequence: u64,
        /// The decoding error.
        #[source]
        source: RecordError,
    },
    /// `durability` is `memory`, but the journal of an earlier run is too large to load into
    /// memory.
    #[error(
        "durability is `memory`, but the session journal still holds {bytes} bytes of messages, more \
         than half of the free memory ({max} bytes); start with `durability = local` until they are \
         delivered"
    )]
    TooLargeForMemory {
        /// Message bytes in the journal.
        bytes: u64,
        /// Maximum bytes that may be loaded into memory.
        max: u64,
    },
}
