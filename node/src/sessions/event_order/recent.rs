//! Remembers the homes of sessions that have just ended. The directory forgets them at once, but
//! their `disconnected` events may still be in transit.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_state::NodeId;

/// Maximum number of sessions in one generation. A full generation is retired early.
const SESSIONS_MAX: usize = 100_000;

/// The home in which a client's session has recently ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FormerHome {
    None,
    Known(NodeId),
    /// The record does not go back far enough to tell.
    Unknown,
}

/// The sessions that ended within the last `span`, and some older ones, in two generations.
pub(super) struct RecentEnds {
    span: Duration,
    current: HashMap<Arc<str>, NodeId>,
    previous: HashMap<Arc<str>, NodeId>,
    current_since: Instant,
    /// All sessions that ended after this time are recorded.
    complete_since: Instant,
}

impl RecentEnds {
    pub(super) fn new(now: Instant, span: Duration) -> Self {
        let (current, previous) = Default::default();
        Self { span, current, previous, current_since: now, complete_since: now }
    }

    pub(super) fn note(&mut self, now: Instant, client_id: Arc<str>, home: NodeId) {
        self.rotate(now);
        self.current.insert(client_id, home);
    }

    pub(super) fn home_of(&mut self, now: Instant, client_id: &str) -> FormerHome {
        self.rotate(now);
        match self.current.get(client_id).or_else(|| self.previous.get(client_id)) {
            Some(home) => FormerHome::Known(*home),
            None if now < self.complete_since + self.span => FormerHome::Unknown,
            None => FormerHome::None,
        }
    }

    fn rotate(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.current_since);
        if age < self.span && self.current.len() < SESSIONS_MAX {
            return;
        }
        self.previous = std::mem::take(&mut self.current);
        self.complete_since = std::mem::replace(&mut self.current_since, now);
        if age >= 2 * self.span {
            // A generation takes sessions for one span, so even its last one is too old by now.
            self.previous = HashMap::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPAN: Duration = Duration::from_secs(1);

    #[test]
    fn latest_home_is_kept_for_one_span_and_then_forgotten() {
        let t0 = Instant::now();
        let mut recent = RecentEnds::new(t0, SPAN);
        recent.note(t0, "a".into(), 1);
        recent.note(t0 + SPAN / 2, "a".into(), 2);
        assert_eq!(recent.home_of(t0 + SPAN / 2 + SPAN, "a"), FormerHome::Known(2));
        recent.note(t0 + 2 * SPAN, "b".into(), 3);
        assert_eq!(recent.home_of(t0 + 4 * SPAN, "a"), FormerHome::None);
        assert_eq!(recent.home_of(t0 + 4 * SPAN, "b"), FormerHome::None);
    }

    #[test]
    fn home_is_unknown_at_the_start_and_after_an_overflow() {
        let t0 = Instant::now();
        let mut recent = RecentEnds::new(t0, SPAN);
        assert_eq!(recent.home_of(t0, "0"), FormerHome::Unknown);
        assert_eq!(recent.home_of(t0 + SPAN, "0"), FormerHome::None);
        for number in 0..=2 * SESSIONS_MAX {
            recent.note(t0 + SPAN, number.to_string().into(), 1);
        }
        assert_eq!(recent.home_of(t0 + SPAN, "0"), FormerHome::Unknown);
        assert_eq!(recent.home_of(t0 + 2 * SPAN, "0"), FormerHome::None);
    }
}
