//! The node's monotonic clock, which keeps counting while the machine is suspended, and the expiry
//! clock that is built on it.
//!
//! [`std::time::Instant`] (`CLOCK_MONOTONIC`) stops during a suspend: after a laptop was closed or
//! a virtual machine paused for two hours, everything would expire two hours late. [`Instant`] uses
//! `CLOCK_BOOTTIME`, which includes that time and cannot be set either.
//!
//! Runtime timers still stop during a suspend, so code that waits for an [`Instant`] must check the
//! clock periodically.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod expiry;
mod skips;
mod steps;
mod stopwatch;
#[cfg(feature = "testing")]
mod testing;

use std::ops::{Add, AddAssign, Sub};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

pub use expiry::{
    STEP_MIN_MS, Source, ahead_ms, caught_up_ms, corrected_ms, expiry_clock_ms, expiry_clock_ms_at,
    expiry_clock_peak_ms, follow, resume, shift_ms, steps, timestamp_ms,
};
pub use steps::Steps;
pub use stopwatch::{Stopwatch, Timing};

/// A point in time, comparable with others of the same boot of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant {
    /// Nanoseconds since boot; negative for earlier times.
    nanos: i64,
}

impl Instant {
    /// The time at which the machine booted.
    pub const BOOT: Self = Self { nanos: 0 };

    /// The current time.
    #[must_use]
    pub fn now() -> Self {
        #[cfg(feature = "testing")]
        if let Some(nanos) = testing::simulated_nanos() {
            return Self { nanos };
        }
        let time = clock_gettime(ClockId::Boottime);
        // Cannot overflow: `i64` nanoseconds cover 292 years of uptime.
        Self { nanos: time.tv_sec * 1_000_000_000 + time.tv_nsec + slept_nanos() }
    }

    /// Milliseconds since the machine was started.
    #[must_use]
    pub fn since_boot_ms(self) -> u64 {
        u64::try_from(self.nanos / 1_000_000).unwrap_or(0)
    }

    /// Time elapsed since this instant.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        Self::now().saturating_duration_since(self)
    }

    /// Time from `earlier` to this instant; zero if `earlier` is in fact later.
    #[must_use]
    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        let nanos = self.nanos.saturating_sub(earlier.nanos);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
    }

    /// This instant plus `duration`; `None` if the result is out of range.
    #[must_use]
    pub fn checked_add(self, duration: Duration) -> Option<Self> {
        let nanos = i64::try_from(duration.as_nanos()).ok()?;
        Some(Self { nanos: self.nanos.checked_add(nanos)? })
    }

    /// This instant minus `duration`; `None` if the result is out of range.
    #[must_use]
    pub fn checked_sub(self, duration: Duration) -> Option<Self> {
        let nanos = i64::try_from(duration.as_nanos()).ok()?;
        Some(Self { nanos: self.nanos.checked_sub(nanos)? })
    }
}

/// Saturates at the latest representable instant.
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

/// Wall-clock time in Unix milliseconds. It jumps if the system clock is set.
#[must_use]
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let slept = Duration::from_nanos(u64::try_from(slept_nanos()).unwrap_or(0));
    let wall_ms = u64::try_from((since + slept).as_millis()).unwrap_or(u64::MAX);
    #[cfg(feature = "testing")]
    let wall_ms = wall_ms.saturating_add_signed(testing::wall_error_ms());
    wall_ms
}

#[cfg(not(feature = "testing"))]
fn slept_nanos() -> i64 {
    0
}

#[cfg(feature = "testing")]
use testing::slept_nanos;
#[cfg(feature = "testing")]
pub use testing::{NodeClocks, simulate, sleep};

/// The expiry clock of the calling node in a simulation.
#[cfg(feature = "testing")]
fn simulated_expiry() -> Option<&'static expiry::Clock> {
    testing::simulated().map(|node| &node.expiry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instants_before_boot_are_representable() {
        let now = Instant::now();
        let long_ago = now.checked_sub(Duration::from_secs(100 * 365 * 86_400)).unwrap();
        assert_eq!((now - long_ago).as_secs(), 100 * 365 * 86_400);
        assert_eq!(long_ago.since_boot_ms(), 0);
        assert_eq!(long_ago - now, Duration::ZERO);
    }

    #[test]
    fn instant_arithmetic_saturates_instead_of_wrapping() {
        let now = Instant::now();
        assert_eq!(now.checked_add(Duration::MAX), None);
        assert!(now + Duration::MAX > now && now - Duration::MAX < now);
    }

    #[cfg(feature = "testing")]
    #[test]
    fn monotonic_and_wall_clock_advance_during_a_suspend() {
        let (before, wall) = (Instant::now(), wall_ms());
        sleep(Duration::from_secs(7_200));
        assert!(before.elapsed() >= Duration::from_secs(7_200));
        assert!(wall_ms() >= wall + 7_200_000);
    }
}
