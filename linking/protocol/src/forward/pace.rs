//! Limits the rate at which a backlog is replayed to a remote. After an outage of minutes, a link
//! could otherwise deliver it all within a second and overflow the subscribers' queues.

use crate::config::ReplayRate;
use std::time::{Duration, Instant};

/// A buffered message older than this counts as backlog: it is sent at a limited rate, and the
/// messages behind it wait. Younger messages are sent at once.
pub const LATE: Duration = Duration::from_secs(1);
/// Default base rate for sending old buffered messages, in messages per second. With the default
/// setting, the link's buffer shrinks at this rate plus the rate at which new messages arrive.
const MEASURED: f64 = 1_000.0;
/// The most old buffered messages that are sent at once when catching up begins: half the default
/// capacity of a session's queue.
const AT_ONCE: f64 = 500.0;
/// Rate-limited old messages are sent in batches, at least this many per second, because a batch
/// compresses better than single messages.
const GROUPS_PER_S: f64 = 5.0;

/// Token bucket that limits how fast the old messages in one link buffer are sent to the remote.
#[derive(Debug, Default)]
pub struct Pace {
    /// Number of old buffered messages that may be sent now.
    tokens: f64,
    /// When the caller last asked for a token to send an old buffered message.
    asked: Option<Instant>,
    /// The tokens ran out, and sending pauses until there are enough for a whole batch of messages.
    is_gathering: bool,
}

impl Pace {
    /// Adds tokens for `count` newly published messages, so that the buffer shrinks even while new
    /// messages keep arriving.
    pub fn came(&mut self, now: Instant, count: usize, rate: ReplayRate) {
        // Add tokens only while old messages are being sent, so that none pile up beforehand.
        if self.asked.is_some_and(|at| now.saturating_duration_since(at) < LATE) {
            let each = if rate == ReplayRate::Measured { 2.0 } else { 1.0 };
            #[allow(clippy::cast_precision_loss)]
            let more = each * count as f64;
            self.tokens += more;
        }
    }

    /// Whether an old buffered message may be sent now; if so, takes a token.
    pub fn try_take_token(&mut self, now: Instant, rate: ReplayRate) -> bool {
        let per_second = match rate {
            ReplayRate::Infinity => return true,
            ReplayRate::Measured => MEASURED,
            ReplayRate::Most(count) => f64::from(count),
        };
        let passed = self.asked.map(|at| now.saturating_duration_since(at));
        self.asked = self.asked.max(Some(now));
        match passed.filter(|passed| *passed < LATE) {
            Some(passed) => self.tokens += passed.as_secs_f64() * per_second,
            None => self.tokens = AT_ONCE,
        }
        let group =
            if self.is_gathering { (per_second / GROUPS_PER_S).clamp(1.0, AT_ONCE) } else { 1.0 };
        let has_tokens = self.tokens >= group;
        self.is_gathering = !has_tokens;
        self.tokens -= if has_tokens { 1.0 } else { 0.0 };
        has_tokens
    }

    /// Returns the token of a message that was not sent after all.
    pub fn refund(&mut self) {
        self.tokens += 1.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of backlog messages sent in ten seconds while `live` new ones arrive per second.
    fn in_ten_seconds(rate: ReplayRate, live: usize) -> usize {
        let start = Instant::now();
        let mut pace = Pace::default();
        (0..1_000)
            .map(|step| {
                let now = start + step * Duration::from_millis(10);
                pace.came(now, live / 100, rate);
                (0..10_000).take_while(|_| pace.try_take_token(now, rate)).count()
            })
            .sum()
    }

    fn is_about(count: usize, expected: usize) -> bool {
        count.abs_diff(expected) <= expected / 10
    }

    #[test]
    fn buffer_is_sent_at_twice_the_publish_rate_plus_1000_per_second_by_default() {
        for live in [0, 1_000, 50_000] {
            let count = in_ten_seconds(ReplayRate::Measured, live);
            assert!(is_about(count, 10 * (2 * live + 1_000)), "{live}: {count}");
        }
    }

    #[test]
    fn buffer_is_sent_at_the_configured_replay_rate_plus_the_publish_rate() {
        let count = in_ten_seconds(ReplayRate::Most(200), 1_000);
        assert!(is_about(count, 10 * 1_200), "{count}");
        assert_eq!(in_ten_seconds(ReplayRate::Infinity, 0), 10_000_000);
    }

    #[test]
    fn buffer_drains_faster_than_a_fast_publisher_fills_it_even_if_polled_rarely() {
        let (start, rate) = (Instant::now(), ReplayRate::Measured);
        let mut pace = Pace::default();
        assert!(pace.try_take_token(start, rate), "there is a backlog");
        // Simulate 200,000 new messages per second.
        for step in 1..=100 {
            let now = start + step * Duration::from_millis(5);
            (0..100).for_each(|_| pace.came(now, 10, rate));
            assert!((0..1_500).all(|_| pace.try_take_token(now, rate)), "{step}");
        }
    }

    #[test]
    fn long_idle_period_does_not_let_more_buffered_messages_be_sent_at_once() {
        let start = Instant::now();
        let mut pace = Pace::default();
        let later = start + Duration::from_secs(3_600);
        pace.came(later, 1_000_000, ReplayRate::Measured);
        let count =
            (0..10_000).take_while(|_| pace.try_take_token(later, ReplayRate::Measured)).count();
        assert_eq!(count, 500);
    }
}
