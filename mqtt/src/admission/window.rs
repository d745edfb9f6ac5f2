//! Decides how many claims may be in progress, and how fast connections are accepted while claims are
//! slow. Pure.
//!
//! Claims share Raft entries, so more of them at once cost nothing until the CPU or a disk is
//! saturated. Beyond that they only wait longer, until all their clients have given up. The window
//! therefore grows while claims are quick, and shrinks when they get slow.

use std::time::{Duration, Instant};

/// The limits of the window, in quarters of a claim.
const QUARTERS_MIN: usize = 16 * 4;
const QUARTERS_MAX: usize = 4_096 * 4;
/// With claims that are quicker, the window doubles with each round.
const QUICK: Duration = Duration::from_millis(250);
/// It grows by a quarter up to this time, and halves beyond one and a half times as much.
const TARGET: Duration = Duration::from_secs(1);
/// On a slow disk the target is longer, up to this limit, because a claim waits for several syncs.
const TARGET_MAX: Duration = Duration::from_secs(3);
const SYNCS_PER_CLAIM: u32 = 5;
/// Accepting is paced while the window fills up and claims take at least this long.
const PACED_FROM: Duration = Duration::from_millis(100);
/// After this long without a claim, what was learnt no longer counts.
const FORGET_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Window {
    quarters: usize,
    running: usize,
    /// When the window was last full.
    full_at: Option<Instant>,
    /// When the last successful claim ended, and the smoothed time of such claims.
    ended_at: Option<Instant>,
    latency: Duration,
    sync_time: Duration,
    /// When the current round of accepting ends, and how many connections it has had.
    round: Option<(Instant, usize)>,
}

impl Default for Window {
    fn default() -> Self {
        let (full_at, ended_at, latency, sync_time, round) = Default::default();
        Self { quarters: QUARTERS_MIN, running: 0, full_at, ended_at, latency, sync_time, round }
    }
}

fn is_recent(at: Option<Instant>, now: Instant) -> bool {
    at.is_some_and(|at| now - at < FORGET_AFTER)
}

impl Window {
    pub(super) fn running(&self) -> usize {
        self.running
    }

    fn size(&self) -> usize {
        self.quarters / 4
    }

    pub(super) fn note_sync_time(&mut self, time: Duration) {
        self.sync_time = time;
    }

    /// Begins a claim if there is room for it.
    pub(super) fn try_begin(&mut self, now: Instant) -> bool {
        if self.running == 0 && !is_recent(self.ended_at, now) {
            *self = Self::default();
        }
        let has_room = self.running < self.size();
        match has_room {
            true => self.running += 1,
            false => self.full_at = Some(now),
        }
        has_room
    }

    /// Ends a claim. A failed one does not pace accepting: without a quorum, clients should be refused
    /// soon, and try another node.
    pub(super) fn end(&mut self, now: Instant, took: Duration, has_succeeded: bool) {
        let target = (self.sync_time * SYNCS_PER_CLAIM).clamp(TARGET, TARGET_MAX);
        let may_grow = has_succeeded && self.running * 2 >= self.size();
        let quarters = match took {
            _ if took > target * 3 / 2 => self.quarters - 2,
            _ if took < QUICK && may_grow => self.quarters + 4,
            _ if took < target && may_grow => self.quarters + 1,
            _ => self.quarters,
        };
        self.quarters = quarters.clamp(QUARTERS_MIN, QUARTERS_MAX);
        self.running -= 1;
        if has_succeeded {
            (self.ended_at, self.latency) = (Some(now), (self.latency + took) / 2);
        }
    }

    /// How long to wait before another connection is accepted, if `waiting` clients wait for a claim.
    /// Reading a CONNECT that cannot be served in time would take CPU from those that can.
    ///
    /// The pace is twice that of the claims. While the queue is long it is one connection a round, so
    /// that relayed clients cannot keep out those of this node.
    pub(super) fn accept_pause(&self, now: Instant, waiting: usize) -> Option<Duration> {
        let is_paced = self.latency >= PACED_FROM
            && is_recent(self.full_at, now)
            && is_recent(self.ended_at, now);
        let allowed = if waiting * 2 >= self.size() { 1 } else { self.size() / 2 };
        let (end, _) =
            self.round.filter(|(end, count)| is_paced && now < *end && *count >= allowed)?;
        Some(end - now)
    }

    pub(super) fn count_accepted(&mut self, now: Instant) {
        self.round.take_if(|(end, _)| *end <= now);
        self.round.get_or_insert((now + self.latency / 4, 0)).1 += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills the window again and again, and returns its sizes. A round takes `fixed_ms`, plus
    /// `each_us` for each of its claims.
    fn sizes(fixed_ms: u64, each_us: u64) -> Vec<usize> {
        let (mut window, mut now) = (Window::default(), Instant::now());
        let round = |_| {
            while window.try_begin(now) {}
            window.note_sync_time(Duration::from_millis(fixed_ms / 4));
            let count = window.running;
            let took = Duration::from_micros(fixed_ms * 1_000 + each_us * count as u64);
            now += took;
            for _ in 0..count {
                window.end(now, took, true);
                while window.try_begin(now) {}
            }
            count
        };
        (0..40).map(round).collect()
    }

    #[test]
    fn window_doubles_with_each_round_of_quick_claims() {
        assert_eq!(sizes(5, 10)[..9], [16, 32, 64, 128, 256, 512, 1_024, 2_048, 4_096]);
    }

    #[test]
    fn window_holds_about_a_second_of_what_a_saturated_node_can_do() {
        for per_second in [20, 200, 2_000] {
            let settled = &sizes(20, 1_000_000 / per_second as u64)[30..];
            assert!(
                settled.iter().all(|it| (per_second * 9 / 10..=per_second * 3 / 2).contains(it))
            );
        }
    }

    #[test]
    fn slow_disk_alone_does_not_limit_the_window() {
        assert!([700, 2_000].iter().all(|ms| sizes(*ms, 10).last() == Some(&4_096)));
    }

    #[test]
    fn accepting_is_paced_only_while_a_full_window_has_slow_successful_claims() {
        let now = Instant::now();
        let pause = |is_full, took, has_succeeded, (accepted, waiting)| {
            let mut window = Window::default();
            while window.try_begin(now) && is_full {}
            window.end(now, took, has_succeeded);
            (0..accepted).for_each(|_| window.count_accepted(now));
            assert_eq!(window.accept_pause(now + FORGET_AFTER, waiting), None);
            window.accept_pause(now, waiting)
        };
        assert_eq!(pause(true, TARGET, true, (8, 0)), Some(TARGET / 8));
        assert_eq!(pause(true, TARGET, true, (7, 0)), None);
        assert_eq!(pause(true, TARGET, true, (0, 100)), None);
        assert_eq!(pause(true, TARGET, true, (1, 100)), Some(TARGET / 8));
        assert_eq!(pause(false, TARGET, true, (100, 0)), None);
        assert_eq!(pause(true, PACED_FROM, true, (100, 100)), None);
        assert_eq!(pause(true, TARGET, false, (100, 100)), None);
    }
}
