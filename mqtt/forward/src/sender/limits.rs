//! The settings and counters of a peer's queue.

use std::time::Duration;

use spanmq_queue::Overflow;

/// Size limits and timeouts of one peer's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The base size in queued and in-flight messages; see [`crate::Sender::follow`]. Default: 100,000.
    pub items_max: usize,
    /// The base size in bytes. Default: 64 MiB.
    pub bytes_max: usize,
    /// Replaces `bytes_max` with a limit that the queue never passes. Default: none.
    pub fixed_bytes: Option<usize>,
    /// Maximum bytes per frame. Default: 256 KiB.
    pub frame_bytes_max: usize,
    /// An item that stays unanswered for this long is written to the spool. Default: 500 ms.
    pub spool_delay: Duration,
    /// How long the acknowledgement to a remote is delayed if its message is only in the spool
    /// although the peer is connected. This gives the peer time to answer first. Default: 5 s; the
    /// connection to a silent peer is closed sooner. A node that is cut off also delays it for this
    /// long after it has lost the peer, which outlasts its lease and so its MQTT links.
    pub link_ack_delay: Duration,
    /// How long sending pauses after the peer answers [`crate::BUSY`]. Default: 500 ms.
    pub pause: Duration,
    /// Which message a full queue drops. Default: the oldest. This applies only in a traffic spike,
    /// because [`crate::eviction`] normally chooses messages to drop shortly before the limit.
    pub overflow: Overflow,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            items_max: 100_000,
            bytes_max: 64 << 20,
            fixed_bytes: None,
            frame_bytes_max: 256 << 10,
            spool_delay: Duration::from_millis(500),
            link_ack_delay: Duration::from_secs(5),
            pause: Duration::from_millis(500),
            overflow: Overflow::DropOldest,
        }
    }
}

/// The size and the drop, refusal and resend counters of a peer's outbound queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of queued and in-flight messages.
    pub waiting: usize,
    /// Bytes of queued and in-flight messages.
    pub waiting_bytes: usize,
    /// Number of items in the spool.
    pub spooled: usize,
    /// QoS 0 items dropped because the peer is unreachable.
    pub dropped_unreachable: u64,
    /// Items refused because the queue is full.
    pub refused_full: u64,
    /// Items evicted from the full queue to make space for newer ones.
    pub dropped_full: u64,
    /// Items resent after a reconnect or because the peer was busy.
    pub resent: u64,
}
