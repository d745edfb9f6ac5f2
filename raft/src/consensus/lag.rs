//! Measures how long this node takes to apply what the leader has committed. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Minimum interval between two marks, and their maximum number.
const RESOLUTION: Duration = Duration::from_millis(100);
const MARKS_MAX: usize = 128;

/// The commit indexes that this node has heard of and not applied, each with the time it first did.
#[derive(Debug, Default)]
pub(crate) struct Lag(VecDeque<(u64, Instant)>);

impl Lag {
    /// Notes that the leader has committed the entry at `index`. `next` is the next one to apply here.
    pub(crate) fn note_commit(&mut self, now: Instant, index: u64, next: u64) {
        self.forget_applied(next);
        let is_new =
            self.0.back().is_none_or(|(last, at)| index > *last && now - *at >= RESOLUTION);
        if index >= next && is_new && self.0.len() < MARKS_MAX {
            self.0.push_back((index, now));
        }
    }

    /// How long the oldest committed entry has waited.
    pub(crate) fn age(&mut self, now: Instant, next: u64) -> Duration {
        self.forget_applied(next);
        self.0.front().map_or(Duration::ZERO, |(_, at)| now - *at)
    }

    fn forget_applied(&mut self, next: u64) {
        while self.0.pop_front_if(|(index, _)| *index < next).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_stays_two_seconds_behind_lags_by_two_seconds() {
        let (mut lag, start) = (Lag::default(), Instant::now());
        let at = |tenths: u64| start + RESOLUTION * tenths as u32;
        (0..=50).for_each(|index| lag.note_commit(at(index), index, index.saturating_sub(20)));
        assert_eq!(lag.age(at(50), 30), Duration::from_secs(2));
        assert_eq!(lag.age(at(90), 51), Duration::ZERO);
    }
}
