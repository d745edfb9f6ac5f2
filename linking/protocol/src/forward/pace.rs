//! How fast what has waited goes to a remote: after an outage of minutes a link could bring all of it within
//! a second, and the queues of its subscribers would overflow.

use crate::config::ReplayRate;
use std::time::{Duration, Instant};

/// A message that is younger leaves at once. One that is older has waited, and what follows it waits, too.
pub const LATE: Duration = Duration::from_secs(1);
/// By default the backlog shrinks by as many messages a second, and by as many as come new.
const MEASURED: f64 = 1_000.0;
/// Messages that may leave at once: half of what the queue of a session takes by default.
const AT_ONCE: f64 = 500.0;
/// Late messages leave in so many groups a second, or more. A group compresses better than single ones.
const GROUPS_PER_S: f64 = 5.0;

/// The pace of one buffer.
#[derive(Debug, Default)]
pub struct Pace {
    /// Late messages that may leave.
    room: f64,
    /// When one of them wanted to leave last.
    asked: Option<Instant>,
    /// The room has run out, and is not enough for a group yet.
    is_gathering: bool,
}

impl Pace {
    /// `count` messages came new.
    pub fn came(&mut self, now: Instant, count: usize, rate: ReplayRate) {
        // While nothing late leaves, nothing is saved up for it.
        if self.asked.is_some_and(|at| now.saturating_duration_since(at) < LATE) {
            let each = if rate == ReplayRate::Measured { 2.0 } else { 1.0 };
            #[allow(clippy::cast_precision_loss)]
            let more = each * count as f64;
            self.room += more;
        }
    }

    /// Whether one that is late may leave now.
    pub fn lets_out(&mut self, now: Instant, rate: ReplayRate) -> bool {
        let a_second = match rate {
            ReplayRate::Infinity => return true,
            ReplayRate::Measured => MEASURED,
            ReplayRate::Most(count) => f64::from(count),
        };
        let passed = self.asked.map(|at| now.saturating_duration_since(at));
        self.asked = self.asked.max(Some(now));
        match passed.filter(|passed| *passed < LATE) {
            Some(passed) => self.room += passed.as_secs_f64() * a_second,
            None => self.room = AT_ONCE,
        }
        let group =
            if self.is_gathering { (a_second / GROUPS_PER_S).clamp(1.0, AT_ONCE) } else { 1.0 };
        let has_room = self.room >= group;
        self.is_gathering = !has_room;
        self.room -= if has_room { 1.0 } else { 0.0 };
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Late messages that leave in ten seconds while `live` a second come new.
    fn in_ten_seconds(rate: ReplayRate, live: usize) -> usize {
        let start = Instant::now();
        let mut pace = Pace::default();
        (0..1_000)
            .map(|step| {
                let now = start + step * Duration::from_millis(10);
                pace.came(now, live / 100, rate);
                (0..10_000).take_while(|_| pace.lets_out(now, rate)).count()
            })
            .sum()
    }

    fn is_about(count: usize, expected: usize) -> bool {
        count.abs_diff(expected) <= expected / 10
    }

    #[test]
    fn a_backlog_shrinks_by_what_comes_new_and_a_thousand_more() {
        for live in [0, 1_000, 50_000] {
            let count = in_ten_seconds(ReplayRate::Measured, live);
            assert!(is_about(count, 10 * (2 * live + 1_000)), "{live}: {count}");
        }
    }

    #[test]
    fn a_rate_that_is_set_comes_on_top_of_what_is_new() {
        let count = in_ten_seconds(ReplayRate::Most(200), 1_000);
        assert!(is_about(count, 10 * 1_200), "{count}");
        assert_eq!(in_ten_seconds(ReplayRate::Infinity, 0), 10_000_000);
    }

    #[test]
    fn a_single_connection_that_looks_seldom_keeps_up_with_one_busy_publisher() {
        let (start, rate) = (Instant::now(), ReplayRate::Measured);
        let mut pace = Pace::default();
        assert!(pace.lets_out(start, rate), "there is a backlog");
        // 200,000 a second.
        for step in 1..=100 {
            let now = start + step * Duration::from_millis(5);
            (0..100).for_each(|_| pace.came(now, 10, rate));
            assert!((0..1_500).all(|_| pace.lets_out(now, rate)), "{step}");
        }
    }

    #[test]
    fn a_long_calm_saves_up_no_flood() {
        let start = Instant::now();
        let mut pace = Pace::default();
        let later = start + Duration::from_secs(3_600);
        pace.came(later, 1_000_000, ReplayRate::Measured);
        let count = (0..10_000).take_while(|_| pace.lets_out(later, ReplayRate::Measured)).count();
        assert_eq!(count, 500);
    }
}
