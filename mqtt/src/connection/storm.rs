//! When a worker accepts connections itself, and how many in a row. Pure: time comes in as an argument.
//!
//! Handed over one by one, each connection wakes the accept thread once and a worker twice. In a storm
//! that costs more than serving it.

use std::time::{Duration, Instant};

/// A storm has at least so many connections in each [`WINDOW`]: 1,000 a second.
const STORM_FROM: usize = 10;
const WINDOW: Duration = Duration::from_millis(10);
/// A run is at most this part of what each worker has got of the storm, so that all get about the same.
const SHARE: usize = 8;
/// Shorter runs are not worth waking another worker.
const RUN_MIN: usize = 8;
const RUN_MAX: usize = 256;

/// How fast connections have come of late.
pub(super) struct Storm {
    workers: usize,
    since: Instant,
    in_window: usize,
    /// Connections of the storm before this window; 0 without a storm.
    before: usize,
}

impl Storm {
    pub(super) fn new(workers: usize, now: Instant) -> Self {
        Self { workers, since: now, in_window: 0, before: 0 }
    }

    pub(super) fn accepted(&mut self, count: usize, now: Instant) {
        self.in_window += count;
        let elapsed = now - self.since;
        if elapsed >= WINDOW {
            let is_storm =
                self.in_window as f64 >= STORM_FROM as f64 * elapsed.div_duration_f64(WINDOW);
            self.before = if is_storm { self.before + self.in_window } else { 0 };
            (self.since, self.in_window) = (now, 0);
        }
    }

    /// How many connections the next worker is to accept itself. `None`: they go round one by one.
    pub(super) fn run(&self) -> Option<usize> {
        let run = self.before / (SHARE * self.workers);
        (run >= RUN_MIN).then_some(run.min(RUN_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What each of four workers gets of `count` connections, one each `period`, and the longest run.
    fn spread(
        storm: &mut Storm,
        now: &mut Instant,
        count: usize,
        period: Duration,
    ) -> ([usize; 4], usize) {
        let (mut got, mut longest) = ([0; 4], 0);
        for worker in (0..4).cycle() {
            let left = count - got.iter().sum::<usize>();
            let run = storm.run().unwrap_or(1).min(left);
            if run == 0 {
                break;
            }
            *now += period * run as u32;
            storm.accepted(run, *now);
            (got[worker], longest) = (got[worker] + run, longest.max(run));
        }
        (got, longest)
    }

    fn fresh(count: usize, period: Duration) -> ([usize; 4], usize) {
        let mut now = Instant::now();
        spread(&mut Storm::new(4, now), &mut now, count, period)
    }

    const FAST: Duration = Duration::from_micros(40);

    #[test]
    fn connections_at_a_usual_rate_and_small_bursts_go_round_one_by_one() {
        assert_eq!(fresh(10_000, Duration::from_micros(1_250)), ([2_500; 4], 1));
        assert_eq!(fresh(200, FAST), ([50; 4], 1));
    }

    #[test]
    fn a_storm_is_taken_in_runs_and_spread_within_a_sixth() {
        for count in (500..30_000).step_by(131) {
            let (got, _) = fresh(count, FAST);
            let (least, most) = (got.iter().min().unwrap(), got.iter().max().unwrap());
            assert!(most - least <= count / 4 / 6, "{count}: {got:?}");
        }
        assert_eq!(fresh(30_000, FAST).1, RUN_MAX);
        assert_eq!(fresh(30_000, Duration::from_micros(600)).1, RUN_MAX, "a node's share of one");
    }

    #[test]
    fn the_first_connection_after_a_pause_ends_the_storm() {
        let mut now = Instant::now();
        let mut storm = Storm::new(4, now);
        spread(&mut storm, &mut now, 10_000, FAST);
        assert!(storm.run().is_some());
        storm.accepted(1, now + Duration::from_secs(1));
        assert_eq!(storm.run(), None);
    }
}
