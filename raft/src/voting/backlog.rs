//! Decides whether another voter is too far behind to replace a failed one at once. Pure.

use std::time::{Duration, Instant};

use crate::consensus::Lag;

/// How long a voter may lack a committed entry. It spans several reports.
const LAG_MAX: Duration = Duration::from_secs(5);

/// What a voter's log lacks, according to its reports.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The index after its last entry.
    next: u64,
    needs_snapshot: bool,
    lag: Lag,
}

impl Backlog {
    /// Records that the voter's log ends at `last`, while this node has `purged` and `applied` its own
    /// up to those indexes.
    pub(super) fn note(&mut self, now: Instant, last: u64, purged: u64, applied: u64) {
        self.next = last.saturating_add(1);
        // Compare now, because a busy log is purged beyond a report that is a second old.
        self.needs_snapshot = last < purged;
        self.lag.note_commit(now, applied, self.next);
    }

    pub(super) fn is_far_behind(&mut self, now: Instant) -> bool {
        self.needs_snapshot || self.lag.age(now, self.next) >= LAG_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_is_far_behind_while_it_lacks_an_old_or_purged_entry() {
        let (mut backlog, start) = (Backlog::default(), Instant::now());
        let mut report = |seconds, last, purged, applied| {
            let now = start + Duration::from_secs(seconds);
            backlog.note(now, last, purged, applied);
            backlog.is_far_behind(now)
        };
        assert!((1..10).all(|it| !report(it, (it - 1) * 100, 0, it * 100)), "a second behind");
        assert!(!report(13, 810, 0, 900));
        assert!(report(14, 820, 0, 900));
        assert!(!report(15, 900, 0, 900));
        assert!(report(16, 900, 950, 1000));
    }
}
