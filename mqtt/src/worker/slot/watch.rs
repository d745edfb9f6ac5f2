//! What the survey of backlogs remembers about a session between two rounds.

use spanmq_clock::Instant;
use spanmq_queue::backlog::Filling;

#[derive(Default)]
pub(crate) struct BacklogWatch {
    pub(crate) filling: Filling,
    /// The sequence number of the queue's first entry when its date was last looked up.
    pub(crate) dated: Option<u64>,
    /// That date, or the one of an earlier entry while the store is reading the message.
    pub(crate) date: Option<QueueDate>,
    pub(crate) is_reading: bool,
}

/// Since when a message has waited.
#[derive(Clone, Copy)]
pub(crate) struct QueueDate {
    pub(crate) since: Instant,
    /// Whether the node's maximum age ends its wait, rather than its own expiry.
    pub(crate) is_capped: bool,
}
