//! Errors of the session store.

use spanmq_segment::SegmentError;

use super::record::RecordError;

/// Why the store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// `durability` asks for files, but no folder is given.
    #[error("durability other than `memory` needs a folder for the session store")]
    NoFolder,
    /// The files.
    #[error("the session journal cannot be opened")]
    Segment(#[from] SegmentError),
    /// A record in them.
    #[error("record {sequence} of the session journal cannot be used")]
    Record {
        /// Which.
        sequence: u64,
        /// Why.
        #[source]
        source: RecordError,
    },
    /// `durability` is `memory` now, but the files hold more than memory can.
    #[error(
        "durability is `memory`, but the session journal still holds {bytes} bytes of messages, more \
         than half of the free memory ({max} bytes); start with `durability = local` until they are \
         delivered"
    )]
    TooMuch {
        /// So much.
        bytes: u64,
        /// So much may be taken out.
        max: u64,
    },
    /// Its thread.
    #[error("the store thread could not be started")]
    Thread(#[source] std::io::Error),
}
