//! Append-only segment files, used by the Raft log, the session journal and the spools.
//!
//! A [`SegmentLog`] is a directory of files. Each holds a run of records with consecutive
//! sequence numbers; the name of a file is the sequence of its first record. One writer appends,
//! any number of [`SegmentReader`]s read at the same time without waiting for its syncs.
//!
//! Guarantees (P11, N8, N11–N13):
//! - a batch is one `write(2)`; a batch that fails leaves the log as it was;
//! - records covered by a successful [`SegmentLog::sync`] survive a power loss;
//! - an unsynced tail torn by a crash is truncated and reported when the log is opened;
//! - damage anywhere else, and any damage after [`SegmentLog::close`], is an error that names the
//!   file, the offset and the remedy.
//!
//! The caller decides what a record means, when to sync, and how far to purge.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing))]

mod background;
mod closed;
mod error;
mod fault;
mod files;
mod index;
mod log;
mod offsets;
mod options;
mod reader;
mod record;
mod salvage;
mod scan;
mod space;
mod spool;

pub use background::sync_in_background;
pub use closed::NAME as CLOSED;
pub use error::SegmentError;
#[cfg(feature = "testing")]
pub use fault::set_default_faults;
pub use fault::{Faults, NoFaults, WriteFault, default_faults};
pub use files::{create_private_dir, on_failed_sync, probe_disk, replace_file, sync_dir};
pub use log::SegmentLog;
pub use options::{SegmentOptions, Verify};
pub use reader::{Records, SegmentReader};
pub use salvage::{Damage, Inspection, inspect, read_intact, salvage};
pub use scan::{OpenReport, TornTail};
pub use space::{DiskSpace, DiskUsage, MirroredJournal, Room, Writer};
pub use spool::{Replayed, Spool, folders_in};

#[cfg(test)]
mod tests;
