//! The latency histogram in a link's status.

use std::time::Duration;

use super::Status;
use crate::latency::RecentView;

/// Message latency from sending to acknowledgement, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LatencyView {
    /// The 50th, 95th and 99th latency percentiles, in microseconds.
    pub quantiles_us: [u64; 3],
    /// The number of messages whose latency was measured.
    pub count: u64,
    /// Cumulative histogram buckets: (upper bound, number of messages within that bound).
    pub buckets: [(u64, u64); LATENCY_BOUNDS_US.len()],
    /// The sum of all measured latencies.
    pub sum_us: u64,
    /// Latency statistics for only the last 10 s sampling period.
    pub recent: RecentView,
}

/// Upper bounds of the latency histogram (O-1), 1 ms to 5 minutes.
const LATENCY_BOUNDS_US: [u64; 14] = [
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    5_000_000,
    30_000_000,
    60_000_000,
    300_000_000,
];

impl Status {
    /// Records the latencies of a batch of acknowledged messages.
    pub(crate) fn latencies(&self, all: &[Duration]) {
        let mut inner = self.inner.lock();
        // Messages that were sent and acknowledged together have the same latency.
        for run in all.chunk_by(|a, b| a == b) {
            let micros = u64::try_from(run[0].as_micros()).unwrap_or(u64::MAX);
            let count = run.len() as u64;
            inner.latency.saturating_record_n(micros.max(1), count);
            inner.latency_sum = inner.latency_sum.saturating_add(micros.saturating_mul(count));
            inner.recent_latency.record(micros, count);
        }
    }

    /// Returns the latency statistics. Separate from `view` because it scans the whole histogram.
    #[must_use]
    pub fn latency_view(&self) -> LatencyView {
        let inner = self.inner.lock();
        let latency = &inner.latency;
        LatencyView {
            quantiles_us: [0.5, 0.95, 0.99].map(|quantile| latency.value_at_quantile(quantile)),
            count: latency.len(),
            buckets: LATENCY_BOUNDS_US.map(|bound| (bound, latency.count_between(0, bound))),
            sum_us: inner.latency_sum,
            recent: inner.recent_latency.view(),
        }
    }
}
