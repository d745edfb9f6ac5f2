//! The clock by which a node measures time. [`std::time::Instant`] stands still while a machine sleeps
//! (`CLOCK_MONOTONIC`): a laptop that was closed for two hours, or a virtual machine that was paused,
//! would let everything live two hours longer than the rest of the world does. [`Instant`] goes on
//! (`CLOCK_BOOTTIME`), and no more than the other one can anybody set it.
//!
//! Timers of a runtime stand still all the same. Whoever waits for an [`Instant`] looks at the clock
//! now and then.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::ops::{Add, AddAssign, Sub};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// A point in time, comparable with others of the same boot of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant {
    /// Since boot; what happened before that is below zero.
    nanos: i64,
}

impl Instant {
    /// When the machine was started.
    pub const BOOT: Self = Self { nanos: 0 };

    /// Now.
    #[must_use]
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::Boottime);
        // A machine runs for less than 292 years.
        Self { nanos: time.tv_sec * 1_000_000_000 + time.tv_nsec + slept_nanos() }
    }

    /// Milliseconds since the machine was started.
    #[must_use]
    pub fn since_boot_ms(self) -> u64 {
        u64::try_from(self.nanos / 1_000_000).unwrap_or(0)
    }

    /// Time from this to now.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        Self::now().saturating_duration_since(self)
    }

    /// Time from `earlier` to this; zero if that is later.
    #[must_use]
    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        let nanos = self.nanos.saturating_sub(earlier.nanos);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
    }

    /// None where that is beyond the years that can be told.
    #[must_use]
    pub fn checked_add(self, duration: Duration) -> Option<Self> {
        let nanos = i64::try_from(duration.as_nanos()).ok()?;
        Some(Self { nanos: self.nanos.checked_add(nanos)? })
    }

    /// None where that is beyond the years that can be told.
    #[must_use]
    pub fn checked_sub(self, duration: Duration) -> Option<Self> {
        let nanos = i64::try_from(duration.as_nanos()).ok()?;
        Some(Self { nanos: self.nanos.checked_sub(nanos)? })
    }
}

/// What is too far away to be told is as far as can be told.
impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        self.checked_add(duration).unwrap_or(Self { nanos: i64::MAX })
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        self.checked_sub(duration).unwrap_or(Self { nanos: i64::MIN })
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

/// Milliseconds since 1970 by the wall clock, as it is set.
#[must_use]
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let slept = Duration::from_nanos(u64::try_from(slept_nanos()).unwrap_or(0));
    u64::try_from((since + slept).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(not(feature = "testing"))]
fn slept_nanos() -> i64 {
    0
}

#[cfg(feature = "testing")]
pub use testing::sleep;
#[cfg(feature = "testing")]
use testing::slept_nanos;

#[cfg(feature = "testing")]
mod testing {
    use std::sync::atomic::{AtomicI64, Ordering};
    use std::time::Duration;

    static SLEPT: AtomicI64 = AtomicI64::new(0);

    /// For this process the machine has just slept for so long: this clock and the wall clock have gone
    /// on, and the timers and clocks of everybody else have not.
    pub fn sleep(duration: Duration) {
        let nanos = i64::try_from(duration.as_nanos()).unwrap_or(0);
        SLEPT.fetch_add(nanos, Ordering::SeqCst);
    }

    pub(super) fn slept_nanos() -> i64 {
        SLEPT.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_happened_before_the_machine_was_started_can_be_told() {
        let now = Instant::now();
        let long_ago = now.checked_sub(Duration::from_secs(100 * 365 * 86_400)).unwrap();
        assert_eq!((now - long_ago).as_secs(), 100 * 365 * 86_400);
        assert_eq!(long_ago.since_boot_ms(), 0);
        assert_eq!(long_ago - now, Duration::ZERO);
    }

    #[test]
    fn what_never_comes_does_not_wrap() {
        let now = Instant::now();
        assert_eq!(now.checked_add(Duration::MAX), None);
        assert!(now + Duration::MAX > now && now - Duration::MAX < now);
    }

    #[cfg(feature = "testing")]
    #[test]
    fn a_machine_that_sleeps_loses_no_time() {
        let (before, wall) = (Instant::now(), wall_ms());
        sleep(Duration::from_secs(7_200));
        assert!(before.elapsed() >= Duration::from_secs(7_200));
        assert!(wall_ms() >= wall + 7_200_000);
    }
}
