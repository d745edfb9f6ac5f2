//! A worker's timers: session expiry, delayed wills, replays and the caps of links.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use spanmq_clock::Instant;

use super::mail::{HomeKey, SlotKey};

/// Interval between two housekeeping passes.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);
/// A gap between housekeeping passes of at least this length means that the worker was paused, and
/// that client input may still be unread.
const MISSED: Duration = Duration::from_secs(1);

/// The kind of a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    Will,
    SessionEnd,
    Replay,
    Corrections,
    Meter,
    Restored,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    at: Instant,
    due: Due,
    key: SlotKey,
}

/// A heap of timers. They are not cancelled one by one: a timer that fires is checked against the
/// session's state, and does nothing if it is obsolete.
#[derive(Debug, Default)]
pub(super) struct Timers {
    heap: BinaryHeap<Reverse<Timer>>,
    pub(super) passes: u32,
    last_pass: Option<Instant>,
    /// Runs from one housekeeping pass to the next.
    pub(super) since_pass: Option<spanmq_clock::Timing>,
}

impl Timers {
    pub(super) fn add(&mut self, at: Instant, key: SlotKey, due: Due) {
        self.heap.push(Reverse(Timer { at, due, key }));
    }

    /// Removes the timers of slots that have ended. Otherwise each reconnect of a client would leave
    /// one for as long as its session could have lasted.
    pub(super) fn prune(&mut self, exists: impl Fn(SlotKey) -> bool) {
        self.heap.retain(|it| exists(it.0.key));
        self.heap.shrink_to(self.heap.len() * 2);
    }

    pub(super) fn remove_home(&mut self, home: HomeKey) {
        self.heap.retain(|it| it.0.key.home != home);
    }

    /// The time since the last housekeeping pass if the worker was paused (the machine slept or the
    /// process was stopped), and zero otherwise.
    pub(super) fn missed(&mut self, now: Instant) -> Duration {
        let before = self.last_pass.replace(now).unwrap_or(now);
        Some(now - before).filter(|passed| *passed >= MISSED).unwrap_or_default()
    }

    pub(super) fn next_due(&mut self, now: Instant) -> Option<(SlotKey, Due)> {
        if self.heap.peek()?.0.at > now {
            return None;
        }
        let Reverse(Timer { due, key, .. }) = self.heap.pop()?;
        Some((key, due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_that_a_worker_was_suspended_is_reported_by_only_one_housekeeping_pass() {
        let (mut timers, start) = (Timers::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(timers.missed(start), Duration::ZERO);
        assert_eq!(timers.missed(start + INTERVAL), Duration::ZERO);
        assert_eq!(timers.missed(at(7_200) + INTERVAL), Duration::from_secs(7_200));
        assert_eq!(timers.missed(at(7_200) + INTERVAL * 2), Duration::ZERO);
    }

    #[test]
    fn timers_of_ended_slots_are_pruned_before_they_are_due() {
        let (mut timers, now) = (Timers::default(), Instant::now());
        let key = |generation| SlotKey { generation, ..SlotKey::default() };
        (0..100).for_each(|generation| timers.add(now, key(generation), Due::SessionEnd));
        timers.prune(|it| it == key(99));
        assert_eq!(timers.next_due(now), Some((key(99), Due::SessionEnd)));
        assert_eq!(timers.next_due(now), None);
    }

    #[test]
    fn timers_fire_in_deadline_order() {
        let now = Instant::now();
        let key = |index| SlotKey { index, ..SlotKey::default() };
        let mut timers = Timers::default();
        timers.add(now + Duration::from_secs(2), key(2), Due::Will);
        timers.add(now + Duration::from_secs(1), key(1), Due::SessionEnd);
        assert_eq!(timers.next_due(now), None);
        let later = now + Duration::from_secs(2);
        assert_eq!(timers.next_due(later), Some((key(1), Due::SessionEnd)));
        assert_eq!(timers.next_due(later), Some((key(2), Due::Will)));
        assert_eq!(timers.next_due(later), None);
    }
}
