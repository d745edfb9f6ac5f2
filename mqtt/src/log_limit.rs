//! Rate limit for log lines about client errors, so that clients cannot flood the log.
//!
//! All clients share one lock-free budget. Links have a separate limit, per event and link (O-4).

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};

use governor::clock::{Clock, DefaultClock};
use governor::middleware::NoOpMiddleware;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota, RateLimiter};

/// Log lines allowed per second, which is also the burst size.
const LINES: NonZeroU32 = NonZeroU32::new(10).expect("not zero");

/// The log rate limiter, shared by all workers.
#[derive(Debug)]
pub(crate) struct LogLimit<C: Clock = DefaultClock> {
    rate: RateLimiter<NotKeyed, InMemoryState, C, NoOpMiddleware<C::Instant>>,
    suppressed: AtomicU64,
}

impl Default for LogLimit {
    fn default() -> Self {
        Self::by(DefaultClock::default())
    }
}

impl<C: Clock> LogLimit<C> {
    fn by(clock: C) -> Self {
        let rate = RateLimiter::direct_with_clock(Quota::per_second(LINES), clock);
        Self { rate, suppressed: AtomicU64::new(0) }
    }

    /// If a line may be logged, returns how many lines were suppressed since the last one.
    pub(crate) fn allow(&self) -> Option<u64> {
        if self.rate.check().is_ok() {
            Some(self.suppressed.swap(0, Ordering::Relaxed))
        } else {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use governor::clock::FakeRelativeClock;

    use super::*;

    #[test]
    fn next_log_line_reports_the_suppressed_count() {
        let clock = FakeRelativeClock::default();
        let log_limit = LogLimit::by(clock.clone());
        let at_once = |count: u64| (0..count).filter_map(|_| log_limit.allow()).collect::<Vec<_>>();
        assert_eq!(at_once(200), [0; 10]);
        clock.advance(Duration::from_millis(100));
        assert_eq!(at_once(200), [190]);
        clock.advance(Duration::from_secs(60));
        assert_eq!(at_once(11), [199, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    }
}
