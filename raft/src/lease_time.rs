//! The clock on which leases are measured.

use std::{ops::Add, time::Duration};

/// An instant on a monotonic clock that keeps running while the machine is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LeaseTime(pub(crate) u64);

impl LeaseTime {
    /// Now, in milliseconds since boot.
    pub fn now() -> Self {
        Self(spanmq_clock::Instant::now().since_boot_ms())
    }

    /// Time elapsed from `earlier` to `self`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for LeaseTime {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration.as_millis() as u64)
    }
}
