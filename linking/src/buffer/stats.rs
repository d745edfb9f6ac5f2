//! Statistics of a link buffer.

use spanmq_link_protocol::status::BufferMetrics;
use spanmq_queue::backlog::End;
use spanmq_queue::loss::LossCounts;

/// A buffer's drop counters by reason, and its size gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BufferStats {
    pub dropped_expired: u64,
    pub dropped_queue_full: u64,
    pub dropped_replaced: u64,
    pub dropped_other: u64,
    pub rejected: u64,
    /// The acknowledged messages among the dropped ones, until the node's ledger takes them.
    pub lost: LossCounts,
    pub messages: u64,
    pub bytes: u64,
    pub disk_bytes: u64,
    /// Append time of the oldest queued message, in Unix milliseconds.
    pub oldest_at_ms: Option<u64>,
    /// Estimated seconds until the backlog is sent. `None` if the backlog is not shrinking.
    pub drain_s: Option<u64>,
    pub memory_bytes: u64,
    /// The effective limit on the bytes of acknowledged messages, and the estimated seconds until then.
    pub limit_bytes: u64,
    pub full_in_s: Option<u64>,
    /// When the first message reaches its maximum age.
    pub end_by_age: Option<End>,
    /// The topics of a class with `latest` that has no memory for more; 0 if there is no such class.
    pub full_topics: u64,
}

impl BufferStats {
    /// Adds the counters of another buffer, not its gauges.
    pub(crate) fn add(&mut self, other: &Self) {
        self.dropped_expired += other.dropped_expired;
        self.dropped_queue_full += other.dropped_queue_full;
        self.dropped_replaced += other.dropped_replaced;
        self.dropped_other += other.dropped_other;
        self.rejected += other.rejected;
        self.lost.join(&other.lost);
    }

    pub(super) fn add_gauges(&mut self, other: &Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.disk_bytes += other.disk_bytes;
        self.memory_bytes += other.memory_bytes;
        self.full_topics = self.full_topics.max(other.full_topics);
        self.oldest_at_ms = self.oldest_at_ms.into_iter().chain(other.oldest_at_ms).min();
    }

    /// Returns the gauges in their reported form, with the lag computed as of `now_ms`.
    #[must_use]
    pub fn gauges(&self, now_ms: u64) -> BufferMetrics {
        let Self { messages, bytes, disk_bytes, oldest_at_ms, drain_s, .. } = *self;
        let Self { memory_bytes, limit_bytes, full_in_s, .. } = *self;
        let lag_ms = oldest_at_ms.map(|at| now_ms.saturating_sub(at));
        BufferMetrics {
            messages,
            bytes,
            disk_bytes,
            oldest_at_ms,
            lag_ms,
            drain_s,
            memory_bytes,
            limit_bytes,
            full_in_s,
        }
    }
}
