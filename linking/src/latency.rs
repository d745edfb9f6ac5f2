//! Latency of recently acknowledged messages, for charts over time. The cumulative histogram says
//! little about current latency once it covers several days.

use hdrhistogram::Histogram;

/// Latencies are clamped to this value, in microseconds: one hour.
const MICROS_MAX: u64 = 3_600_000_000;

/// Records latencies for the current period and keeps a summary of the previous one. The histogram
/// grows on demand, so an idle link uses almost no memory.
#[derive(Debug)]
pub(crate) struct RecentLatency {
    counting: Histogram<u64>,
    finished: RecentView,
}

/// The latency summary of the last finished period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecentView {
    /// p50, p95, p99 in microseconds; zeros without messages.
    pub quantiles_us: [u64; 3],
    /// The number of messages whose latency was measured in the period.
    pub count: u64,
}

impl Default for RecentLatency {
    fn default() -> Self {
        let counting = Histogram::new(2).expect("two digits are valid");
        Self { counting, finished: RecentView::default() }
    }
}

impl RecentLatency {
    pub(crate) fn record(&mut self, micros: u64, count: u64) {
        // Cannot fail: the histogram resizes itself, and the value is clamped.
        let _ = self.counting.record_n(micros.clamp(1, MICROS_MAX), count);
    }

    /// Summarises the current period and starts a new one.
    pub(crate) fn sample(&mut self) {
        let counted = &self.counting;
        let quantiles_us = [0.5, 0.95, 0.99].map(|quantile| counted.value_at_quantile(quantile));
        self.finished = RecentView { quantiles_us, count: counted.len() };
        self.counting.reset();
    }

    pub(crate) fn view(&self) -> RecentView {
        self.finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_latency_summary_covers_only_the_last_finished_sampling_period() {
        let mut recent = RecentLatency::default();
        recent.record(1_000, 99);
        recent.record(u64::MAX, 1);
        assert_eq!(recent.view(), RecentView::default());
        recent.sample();
        let RecentView { quantiles_us: [p50, p95, p99], count } = recent.view();
        assert_eq!((count, p50, p95), (100, p95, p99));
        assert!((990..=1_010).contains(&p50), "{p50}");
        recent.record(0, 1);
        recent.sample();
        assert_eq!(recent.view(), RecentView { quantiles_us: [1; 3], count: 1 });
        recent.sample();
        assert_eq!(recent.view(), RecentView::default());
    }
}
