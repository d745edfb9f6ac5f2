//! Decides when a remote's silence means that it has no retained message.
//!
//! MQTT does not mark the end of a subscription's retained messages, and a busy broker can send them
//! long after its SUBACK. Unless a value that was requested later proves that the answer is complete,
//! silence is believed only after several comparisons that lie far apart.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Silence is believed after this many comparisons in a row, which span at least [`SPAN`].
const COMPARISONS: u32 = 3;
const SPAN: Duration = Duration::from_secs(600);
/// The shortest delay before a silent remote is asked again.
const RETRY: Duration = Duration::from_secs(30);

/// A request that the remote has left unanswered.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Unanswered {
    /// The subscriptions to the link's filters.
    Filters,
    /// The subscription to a topic, with the write time of its local value. A new local value
    /// starts the count again.
    Topic(Arc<str>, u64),
}

#[derive(Debug, Clone, Copy)]
struct Streak {
    since: Instant,
    comparisons: u32,
    is_believed: bool,
}

/// The unanswered requests of the current comparison and of the one before it. It has at most one
/// entry per local retained message for each.
#[derive(Debug, Default)]
pub struct Silences {
    previous: HashMap<Unanswered, Streak>,
    current: HashMap<Unanswered, Streak>,
}

impl Silences {
    /// Starts the next comparison. A request that the last one did not note has been answered.
    pub fn next_comparison(self) -> Self {
        Self { previous: self.current, current: HashMap::new() }
    }

    /// Notes a request without an answer. Returns whether the remote now counts as having none.
    pub fn note(&mut self, now: Instant, request: Unanswered) -> bool {
        let earlier = self.previous.get(&request);
        let (since, comparisons) =
            earlier.map_or((now, 1), |it| (it.since, it.comparisons.saturating_add(1)));
        let is_believed = comparisons >= COMPARISONS && now >= since + SPAN;
        self.current.insert(request, Streak { since, comparisons, is_believed });
        is_believed
    }

    /// When to compare again. `None` if the current comparison has left nothing in doubt.
    pub fn retry_at(&self, now: Instant) -> Option<Instant> {
        let in_doubt = self.current.values().filter(|it| !it.is_believed);
        let due =
            |it: &Streak| if it.comparisons + 1 < COMPARISONS { now } else { it.since + SPAN };
        in_doubt.map(due).min().map(|at| at.max(now + RETRY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs comparisons at the given seconds. In each, the remote is silent about the value with
    /// the given write time. Returns the second at which it is first believed.
    fn believed_at(comparisons: &[(u64, Option<u64>)]) -> Option<u64> {
        let (start, mut silences) = (Instant::now(), Silences::default());
        comparisons.iter().find_map(|&(second, written_ms)| {
            silences = std::mem::take(&mut silences).next_comparison();
            let request = Unanswered::Topic("t".into(), written_ms?);
            silences.note(start + Duration::from_secs(second), request).then_some(second)
        })
    }

    #[test]
    fn silence_needs_three_comparisons_and_ten_minutes() {
        assert_eq!(believed_at(&[0, 15, 30, 599, 600].map(|at| (at, Some(1)))), Some(600));
        assert_eq!(believed_at(&[0, 3_600, 3_601].map(|at| (at, Some(1)))), Some(3_601));
    }

    #[test]
    fn an_answer_or_a_new_value_starts_the_count_again() {
        assert_eq!(believed_at(&[(0, Some(1)), (30, Some(1)), (60, None), (600, Some(1))]), None);
        assert_eq!(believed_at(&[(0, Some(1)), (30, Some(1)), (600, Some(2))]), None);
    }

    #[test]
    fn retries_settle_the_doubt_after_ten_minutes() {
        let (start, mut silences) = (Instant::now(), Silences::default());
        let times = std::iter::successors(Some(start), |now| {
            silences = std::mem::take(&mut silences).next_comparison();
            silences.note(*now, Unanswered::Filters);
            silences.retry_at(*now)
        });
        assert_eq!(Vec::from_iter(times.take(9).map(|at| (at - start).as_secs())), [0, 30, 600]);
    }
}
