//! The replication protocol between a primary and a mirror.
//!
//! The primary sends [`Hello`] and receives a [`MirrorReply`], both as JSON. Then it sends
//! [`Append`](spanmq_replica::Append)s, and each acknowledgement carries the number of the next
//! record that the mirror expects. An acknowledgement has a body only if the mirror is short of
//! disk space, or has [failed](MirrorReply::Failed), which ends the stream.
//!
//! Between the appends, the primary reports what its journal holds. The mirror answers each report with
//! the [limit](MirrorReply::Limit) that its disk puts on the home's backlogs.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_queue::room::{JournalUse, MirrorLimit, Taken, Yields};
use spanmq_replica::History;
use spanmq_state::NodeId;

/// Maximum bytes in one frame. A longer append is split across frames.
pub(super) const PIECE_BYTES: usize = 4 << 20;
/// The value in a frame's sequence number field that marks it as the last frame of a message.
pub(super) const LAST: u64 = 0;
/// The value in a frame's sequence number field that says its message continues in the next frame.
pub(super) const MORE: u64 = 1;
/// The value in a frame's sequence number field that marks it as a [`UseReport`].
pub(super) const REPORT: u64 = 2;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) home: NodeId,
    /// The primary's epoch history. Its last entry is the current epoch.
    pub(super) history: History,
    /// The range of record numbers in the primary's journal.
    pub(super) records: Range<u64>,
    /// Whether the mirror must fsync before each acknowledgement.
    pub(super) fsync: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum MirrorReply {
    /// The mirror's journal matches the primary's before record `next`, and has no later records.
    Follows {
        run: u64,
        next: u64,
        /// The [`Room`](spanmq_segment::Room) on its disk.
        room: u8,
    },
    /// The answer to a [`UseReport`]. It acknowledges no record.
    Limit(#[serde(with = "Limit")] MirrorLimit),
    /// The reason why the mirror cannot replicate, shown in the home's status.
    Failed(String),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "MirrorLimit")]
struct Limit {
    hold: u64,
    cut: u64,
    cut_for_share: u64,
    left: u64,
    largest: u64,
    is_crowded: bool,
}

/// A [`JournalUse`] on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct UseReport {
    live_bytes: u64,
    /// The size and the surplus of each backlog, and whether it gives that up.
    backlogs: Vec<(u64, u64, bool)>,
}

impl From<&JournalUse> for UseReport {
    fn from(used: &JournalUse) -> Self {
        let backlogs = used.backlogs.iter();
        let backlogs =
            backlogs.map(|(it, yields)| (it.bytes, it.surplus, *yields != Yields::Never));
        Self { live_bytes: used.live_bytes, backlogs: backlogs.collect() }
    }
}

impl From<UseReport> for JournalUse {
    fn from(report: UseReport) -> Self {
        let backlogs = report.backlogs.into_iter().map(|(bytes, surplus, yields)| {
            (Taken { bytes, surplus }, if yields { Yields::Oldest } else { Yields::Never })
        });
        Self { live_bytes: report.live_bytes, backlogs: backlogs.collect() }
    }
}

pub(super) fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain data has a JSON form").into()
}
