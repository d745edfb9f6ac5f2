//! Limits the batches of a link with classes, because an urgent message waits for the batch in flight.

use std::time::Duration;

/// How long a batch should take.
const TARGET: Duration = Duration::from_secs(1);
/// A receiver may be slow for any size, and smaller batches would then only lower the rate.
const BYTES_MIN: usize = 16 * 1024;

/// The byte limit of one connection's next batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchBytes(Option<usize>);

impl BatchBytes {
    pub fn new(has_classes: bool) -> Self {
        Self(has_classes.then_some(BYTES_MIN))
    }

    pub fn limit(self) -> usize {
        self.0.unwrap_or(usize::MAX)
    }

    /// Adapts the limit to the time that a batch has taken. It grows at most to twice that batch,
    /// because a small batch or a quick failure says little about the line.
    pub fn sent(&mut self, bytes: usize, took: Duration) {
        let Some(limit) = &mut self.0 else { return };
        let fitting = (bytes as f64 * TARGET.div_duration_f64(took).min(2.0)) as usize;
        *limit = if took > TARGET { fitting.max(BYTES_MIN) } else { fitting.max(*limit) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_follow_the_rate_of_the_line_only_with_classes() {
        let settled = |mut batch: BatchBytes, bytes_per_s: f64| {
            for _ in 0..10 {
                let bytes = batch.limit().min(256 << 10);
                batch.sent(bytes, Duration::from_secs_f64(bytes as f64 / bytes_per_s));
            }
            batch
        };
        let fast = settled(BatchBytes::new(true), 1e9);
        assert!(fast.limit() >= 256 << 10);
        assert!((49_000..=50_000).contains(&settled(fast, 50_000.0).limit()));
        assert_eq!(settled(fast, 100.0).limit(), BYTES_MIN);
        assert_eq!(settled(BatchBytes::new(false), 100.0).limit(), usize::MAX);
    }
}
