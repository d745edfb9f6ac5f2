//! What a session holds of the node's budgets for memory and disk.

use spanmq_clock::Instant;

use crate::memory::Charge;
use crate::worker::refused::Refused;

/// A session's state in `partition::queue_memory`.
#[derive(Default)]
pub(in crate::worker) struct SlotMemory {
    /// The size of the queue in memory, while the client is offline.
    pub(in crate::worker) offline: Option<Charge>,
    /// The size of the unacknowledged messages that were read back, and the time of the last read.
    pub(in crate::worker) loaded: Option<(Charge, Instant)>,
    pub(in crate::worker) is_unloading: bool,
    pub(in crate::worker) is_waiting: bool,
    /// Present after a message was refused for lack of disk space.
    pub(in crate::worker) refused: Option<Box<Refused>>,
    /// Whether its next message waits until other sockets have sent their output.
    pub(in crate::worker) awaits_sockets: bool,
    /// Whether it is listed in the worker's `Surplus`.
    pub(in crate::worker) has_surplus: bool,
    /// The largest size of a clean session's messages since the last report.
    pub(in crate::worker) counted_bytes: u64,
}
