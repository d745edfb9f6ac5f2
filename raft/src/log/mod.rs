//! The Raft log on disk: entries in segment files, plus four small metadata files (marks).
//!
//! Writes are durable before they are reported to openraft (docs/guarantees.md). On a full disk,
//! writes wait and reads continue (P11). If a synced entry is missing or an entry cannot be read
//! back, the log cannot be trusted and the node stops (openraft issue 1795).
//!
//! ```text
//! raft/log/*.seg   entries, sequence = log index
//! raft/vote        the vote, replaced as a whole, synced
//! raft/purged      the last purged log id, replaced as a whole, synced before the purge
//! raft/committed   the last committed log id; a hint, not synced, and up to 10 ms old under load
//! raft/synced      the last entry known to be synced; a hint, synced before a truncation
//! ```

pub(crate) mod marks;
mod open;
mod reader;
mod store;
mod view;
mod writer;

pub(crate) use open::{LogOpenError, LogOptions};
pub(crate) use reader::{LogReader, is_withheld};
pub(crate) use store::LogStore;
pub(crate) use writer::SEGMENT_BYTES_MIN;

#[cfg(test)]
mod tests;
