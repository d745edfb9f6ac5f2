//! Estimates the clock skew between a remote and this node from message timestamps (O-6).
//!
//! A message carries its publish time by the remote's clock, so its age on arrival is its transit
//! delay plus the skew. Most messages have almost no delay, so the smallest age within a minute is
//! taken as the skew. While a remote replays a backlog, its clock appears to be behind by the age
//! of that backlog.

use std::time::{Duration, Instant};

/// The CONNACK user property in which a SpanMQ node tells a link its time, in Unix milliseconds.
pub const TIME_PROPERTY: &str = "spanmq-time";

/// The length of one measurement window. The smallest age of a message on arrival within it is
/// taken as the clock skew.
const WINDOW: Duration = Duration::from_secs(60);
/// Minimum number of messages in a window; with fewer, all of them may have been delayed.
const MESSAGES_MIN: u32 = 5;
/// A clock skew up to this is normal and harmless, and is not reported.
const SKEW_MIN_MS: u64 = 5_000;
/// Minimum interval between two log entries about clock skew.
const LOG_PERIOD: Duration = Duration::from_secs(3_600);

/// The time that a remote has told in its CONNACK.
#[derive(Debug, Clone, Copy)]
pub struct RemoteTime {
    pub told_ms: u64,
    /// When the CONNACK arrived, in milliseconds of a monotonic clock.
    pub at_ms: u64,
    pub round_trip: Duration,
}

impl RemoteTime {
    /// How far the remote's clock is ahead of ours, which shows `own_ms` at the monotonic time
    /// `now_ms`. `None` if the difference is harmless or may be the delay of the CONNACK.
    pub fn ahead_ms(&self, now_ms: u64, own_ms: u64) -> Option<i64> {
        let remote_ms = self.told_ms.saturating_add(now_ms.saturating_sub(self.at_ms));
        let is_clear = u128::from(remote_ms.abs_diff(own_ms))
            > u128::from(SKEW_MIN_MS) + self.round_trip.as_millis();
        is_clear.then(|| remote_ms.cast_signed().saturating_sub(own_ms.cast_signed()))
    }
}

#[derive(Debug, Clone, Copy)]
struct Window {
    began: Instant,
    smallest_ms: i64,
    messages: u32,
}

/// The clock skew estimate for the remote of one link.
#[derive(Debug, Default)]
pub struct SkewEstimate {
    window: Option<Window>,
    /// The skew in milliseconds from the last window with enough messages, and when that window
    /// ended.
    found: Option<(i64, Instant)>,
    logged: Option<Instant>,
}

impl SkewEstimate {
    /// Records a message published at `published_ms` by the remote's clock and received at `now_ms`
    /// by ours, both in Unix milliseconds.
    pub fn note(&mut self, now: Instant, now_ms: u64, published_ms: i64) {
        let age = i64::try_from(now_ms).unwrap_or(i64::MAX).saturating_sub(published_ms);
        let fresh = Window { began: now, smallest_ms: age, messages: 0 };
        let window = self.window.get_or_insert(fresh);
        if now.saturating_duration_since(window.began) >= WINDOW {
            if window.messages >= MESSAGES_MIN {
                self.found = Some((window.smallest_ms, now));
            }
            *window = fresh;
        }
        window.smallest_ms = window.smallest_ms.min(age);
        window.messages = window.messages.saturating_add(1);
    }

    /// By how many milliseconds the remote's clock is behind ours (negative: ahead). `None` unless
    /// the estimate is recent and large enough for a warning.
    #[must_use]
    pub fn skew_ms(&self, now: Instant) -> Option<i64> {
        let lasting = |(_, at): &(i64, Instant)| now.saturating_duration_since(*at) < 2 * WINDOW;
        let (skew, _) = self.found.filter(lasting)?;
        (skew.unsigned_abs() > SKEW_MIN_MS).then_some(skew)
    }

    /// Like [`Self::skew_ms`], but returns the skew at most once an hour, for logging.
    pub fn to_log(&mut self, now: Instant) -> Option<i64> {
        let skew = self.skew_ms(now)?;
        let due = |at: &Instant| now.saturating_duration_since(*at) >= LOG_PERIOD;
        if self.logged.as_ref().is_some_and(|at| !due(at)) {
            return None;
        }
        self.logged = Some(now);
        Some(skew)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn time_from_a_connack_shows_a_skew_until_our_clock_is_corrected() {
        let told = RemoteTime { told_ms: NOW_MS, at_ms: 100, round_trip: Duration::from_secs(2) };
        assert_eq!(told.ahead_ms(1_100, NOW_MS - 59_000), Some(60_000));
        assert_eq!(told.ahead_ms(1_100, NOW_MS + 7_000), None);
    }

    /// Feeds messages of the given ages ten seconds apart, and then one more to close the window.
    fn after(ages_ms: &[i64]) -> (SkewEstimate, Instant) {
        let mut estimate = SkewEstimate::default();
        let mut now = Instant::now();
        for age in ages_ms.iter().chain([&ages_ms[0]]) {
            estimate.note(now, NOW_MS, i64::try_from(NOW_MS).unwrap() - age);
            now += Duration::from_secs(10);
        }
        (estimate, now)
    }

    #[test]
    fn skew_is_the_smallest_message_age_within_a_minute() {
        let (ahead, now) = after(&[-7_000, -6_900, 60_000, -6_000, -7_100, -6_500]);
        assert_eq!(ahead.skew_ms(now), Some(-7_100));
        let (behind, now) = after(&[9_000, 8_000, 90_000, 7_000, 8_500, 9_000]);
        assert_eq!(behind.skew_ms(now), Some(7_000));
        assert_eq!(behind.skew_ms(now + 2 * WINDOW), None, "the estimate has expired");
    }

    #[test]
    fn no_clock_skew_is_reported_if_one_message_among_old_ones_is_fresh() {
        let (queue, now) = after(&[90_000, 80_000, 70_000, 60_000, 50_000, 4_000]);
        assert_eq!(queue.skew_ms(now), None);
    }

    #[test]
    fn too_few_messages_give_no_skew_estimate() {
        let (few, now) = after(&[-60_000, -60_000, -60_000]);
        assert_eq!(few.skew_ms(now + WINDOW), None);
    }

    #[test]
    fn skew_is_logged_at_most_once_an_hour() {
        let (mut estimate, now) = after(&[-7_000; 6]);
        assert_eq!(estimate.to_log(now), Some(-7_000));
        assert_eq!(estimate.to_log(now), None);
        assert_eq!(estimate.to_log(now + WINDOW), None);
    }
}
