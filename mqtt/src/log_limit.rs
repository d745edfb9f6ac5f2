//! Log lines about what clients do wrong: one for each, but not as many as they like.
//!
//! One budget for all clients, without a lock. Links have a limit of their own, per event and link (O-4).

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};

use governor::clock::{Clock, DefaultClock};
use governor::middleware::NoOpMiddleware;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota, RateLimiter};

/// Lines per second, and at once after a pause.
const LINES: NonZeroU32 = NonZeroU32::new(10).expect("not zero");

/// Shared by all workers.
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

    /// `Some`: write the line, with how many were left out before it.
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
    fn what_is_left_out_is_counted_for_the_next_line() {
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
