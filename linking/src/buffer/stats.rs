//! What a buffer counts.

/// Counters by reason and gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BufferStats {
    pub dropped_expired: u64,
    pub dropped_queue_full: u64,
    pub dropped_other: u64,
    pub rejected: u64,
    pub messages: u64,
    pub bytes: u64,
    pub disk_bytes: u64,
    /// Unix milliseconds of the oldest message, if any.
    pub oldest_at_ms: Option<u64>,
}

impl BufferStats {
    /// Adds the counters of another buffer, not its gauges.
    pub(crate) fn add(&mut self, other: &Self) {
        self.dropped_expired += other.dropped_expired;
        self.dropped_queue_full += other.dropped_queue_full;
        self.dropped_other += other.dropped_other;
        self.rejected += other.rejected;
    }
}
