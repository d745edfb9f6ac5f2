//! Decides when the log is replaced by a snapshot, and how much of it stays. Pure.

use std::time::{Duration, Instant};

const MB: u64 = 1 << 20;
/// Under load, a snapshot waits for this much log, or for twice its own size if that is more.
const BUSY_LOG_BYTES: u64 = 64 * MB;
/// Without load, this much log may always stay.
const QUIET_LOG_BYTES: u64 = 12 * MB;
/// Less log than this is not worth a snapshot, however full the disk is.
const LOG_BYTES_MIN: u64 = MB / 2;
/// A restart replays the log entry by entry. So this many entries are worth a snapshot even if they are
/// small, as soon as they have twice its size.
const REPLAY_ENTRIES: u64 = 20_000;
/// Space for a small file, on a file system with large blocks.
const MARK_BYTES: u64 = 64 << 10;

/// The node is at rest once it has applied no entry for this long.
const REST_AFTER: Duration = Duration::from_secs(5);
/// Over time, one early snapshot is taken in this period. A second one may come ahead of its time.
const EARLY_PERIOD: Duration = Duration::from_secs(3_600);

/// Limits *early* snapshots, which free less than twice their size. They keep the files of a node at rest
/// small, but would multiply the writes of a slow or bursty load.
pub(super) struct EarlySnapshots {
    /// The next index to apply, and since when it has been that.
    position: (u64, Instant),
    /// The position of the last early snapshot, which takes several checks to finish.
    taken_at: Option<u64>,
    /// When the periods of all early snapshots so far have passed.
    free_at: Instant,
}

impl EarlySnapshots {
    pub(super) fn new(now: Instant) -> Self {
        Self { position: (0, now), taken_at: None, free_at: now }
    }

    /// Whether to take a snapshot now. `position` is the next index to apply.
    pub(super) fn admit(&mut self, now: Instant, position: u64, usage: &Usage) -> bool {
        if self.position.0 != position {
            self.position = (position, now);
        }
        let is_wanted = usage.wants_snapshot();
        if !is_wanted || !usage.is_early() || self.taken_at == Some(position) {
            return is_wanted;
        }
        let is_allowed = now >= self.position.1 + REST_AFTER && self.free_at <= now + EARLY_PERIOD;
        if is_allowed {
            (self.taken_at, self.free_at) = (Some(position), self.free_at.max(now) + EARLY_PERIOD);
        }
        is_allowed
    }
}

/// The sizes on which the decisions depend, in bytes unless they count entries.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// The files of the log.
    pub(super) log: u64,
    /// The applied entries that the newest snapshot lacks.
    pub(super) fresh: u64,
    /// The number of those entries.
    pub(super) fresh_entries: u64,
    /// The newest snapshot.
    pub(super) snapshot: u64,
    /// A snapshot of the current state, as estimated.
    pub(super) live: u64,
    /// The database of retained payloads.
    pub(super) payloads: u64,
    /// Free disk space, plus the snapshots that are unfinished or about to be deleted.
    pub(super) free: u64,
    /// Whether the log has almost stopped growing.
    pub(super) is_quiet: bool,
}

impl Usage {
    /// The free space that the next snapshot leaves.
    pub(super) fn spare(&self) -> u64 {
        self.free.saturating_sub(self.live)
    }

    /// How much a snapshot must be able to free before it is written. Under load this limits the
    /// cost of snapshots. Without load it keeps all files within three times the live data. On a
    /// small disk, the log must not bring the free space down to the reserve (decision 50).
    fn limit(&self) -> u64 {
        let wanted = match self.is_quiet {
            true => QUIET_LOG_BYTES + (2 * self.live).saturating_sub(self.payloads) / 2,
            false => BUSY_LOG_BYTES.max(2 * self.live),
        };
        wanted.min(self.spare().saturating_add(self.log) / 8).max(LOG_BYTES_MIN)
    }

    /// What a snapshot would free.
    fn obsolete(&self) -> u64 {
        self.fresh + self.snapshot.saturating_sub(self.live)
    }

    /// Whether a snapshot would free less than twice its size, and the disk has room to wait.
    fn is_early(&self) -> bool {
        self.obsolete() <= 2 * self.live && !Self { is_quiet: false, ..*self }.wants_snapshot()
    }

    fn wants_snapshot(&self) -> bool {
        let slows_restart = self.fresh_entries >= REPLAY_ENTRIES && self.fresh > 2 * self.live;
        (self.obsolete() > self.limit() || slows_restart) && self.free >= self.live
    }

    /// How much of the log before the snapshot may stay, so that a member that lags a little needs no
    /// snapshot.
    pub(super) fn kept(&self) -> u64 {
        self.limit() / 4
    }

    /// Whether a purge can write its mark. If not, it would block all writes to the log.
    pub(super) fn can_purge(&self) -> bool {
        self.free >= MARK_BYTES
    }

    /// Whether the log has taken a fifth of its room, so that writes must not outrun the compaction.
    pub(super) fn is_crowded(&self) -> bool {
        self.log > self.spare() / 4
    }
}

/// Estimates the size of a snapshot of a state that weighs `now`, from the last snapshot, which has
/// `bytes` for a state that weighed `then`.
pub(super) fn estimate(bytes: u64, then: u64, now: u64) -> u64 {
    match now.checked_sub(then) {
        Some(growth) => bytes + growth,
        None => (u128::from(bytes) * u128::from(now) / u128::from(then)) as u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A state of `live` MB that a snapshot already holds, `fresh` MB of log, and `free` MB.
    fn usage(live: u64, fresh: u64, free: u64) -> Usage {
        let (live, fresh) = (live * MB, fresh * MB);
        Usage { log: fresh, fresh, snapshot: live, live, free: free * MB, ..Usage::default() }
    }

    #[test]
    fn under_load_a_snapshot_waits_for_twice_its_size_of_log() {
        let wants = |live, fresh| usage(live, fresh, 100_000).wants_snapshot();
        assert_eq!([wants(5, 64), wants(5, 65)], [false, true]);
        assert_eq!([wants(500, 1_000), wants(500, 1_001)], [false, true]);
    }

    #[test]
    fn many_small_entries_are_replaced_once_they_have_twice_the_size_of_the_state() {
        for is_quiet in [false, true] {
            let wants = |live, fresh_entries| {
                Usage { fresh_entries, is_quiet, ..usage(live, 5, 100_000) }.wants_snapshot()
            };
            assert_eq!([wants(2, REPLAY_ENTRIES - 1), wants(2, REPLAY_ENTRIES)], [false, true]);
            assert_eq!([wants(3, REPLAY_ENTRIES), wants(100, 10 * REPLAY_ENTRIES)], [false; 2]);
        }
    }

    #[test]
    fn without_load_the_files_stay_within_three_times_the_live_data() {
        for (live, halves) in
            [0, 5, 100, 4_000].into_iter().flat_map(|it| [0, 2, 4].map(|n| (it, n)))
        {
            let payloads = live * MB * halves / 2;
            let usage = Usage { payloads, is_quiet: true, ..usage(live, 0, 100_000) };
            let most = usage.snapshot + payloads + usage.limit() + usage.kept();
            assert!(most <= (3 * live + 16) * MB, "{usage:?}");
        }
    }

    /// The seconds at which snapshots of 100 MB are taken, if `written` gives each second's MB of log.
    fn snapshot_times(seconds: u64, written: impl Fn(u64) -> u64) -> Vec<u64> {
        let start = Instant::now();
        let (mut early, mut fresh, mut position) = (EarlySnapshots::new(start), 0, 0);
        let is_taken = |second: &u64| {
            (fresh, position) = (fresh + written(*second), position + written(*second));
            let usage = Usage { is_quiet: true, payloads: 200 * MB, ..usage(100, fresh, 100_000) };
            let is_taken = early.admit(start + Duration::from_secs(*second), position, &usage);
            fresh *= u64::from(!is_taken);
            is_taken
        };
        (0..seconds).filter(is_taken).collect()
    }

    #[test]
    fn steady_slow_load_gets_no_early_snapshot() {
        assert_eq!(snapshot_times(1_000, |second| second % 2), [401, 803]);
    }

    #[test]
    fn bursts_get_two_early_snapshots_and_then_one_an_hour() {
        let bursts = |second| if second < 60 && second % 10 == 0 { 20 } else { 0 };
        assert_eq!(snapshot_times(10_000, bursts), [5, 15, 3_605]);
    }

    #[test]
    fn snapshot_that_a_small_disk_needs_is_not_early() {
        let usage = |free| Usage { is_quiet: true, payloads: 200 * MB, ..usage(100, 30, free) };
        assert_eq!([usage(100_000).is_early(), usage(200).is_early()], [true, false]);
    }

    #[test]
    fn deleted_data_counts_although_its_deletion_takes_little_log() {
        let usage = Usage { snapshot: 100 * MB, is_quiet: true, ..usage(1, 0, 100_000) };
        assert!(usage.wants_snapshot());
        assert!(!Usage { snapshot: usage.live, ..usage }.wants_snapshot());
    }

    #[test]
    fn small_disk_gets_a_snapshot_before_writes_are_slowed() {
        let states = |fresh| {
            let usage = usage(5, fresh, 43 - fresh);
            [usage.wants_snapshot(), usage.is_crowded()]
        };
        assert_eq!([4, 5, 8].map(states), [[false, false], [true, false], [true, true]]);
    }

    #[test]
    fn snapshot_that_cannot_fit_is_not_started() {
        assert!(!usage(20, 10, 19).wants_snapshot());
        assert!(!Usage { fresh_entries: REPLAY_ENTRIES, ..usage(20, 50, 19) }.wants_snapshot());
    }

    #[test]
    fn estimate_follows_the_weight_and_is_exact_after_a_snapshot() {
        assert_eq!([100, 150, 50, 0].map(|now| estimate(300, 100, now)), [300, 350, 150, 0]);
        assert_eq!(estimate(0, 0, 7), 7);
    }
}
