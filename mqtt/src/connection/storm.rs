//! Detects connection storms, and decides how many connections in a row (a *run*) a worker accepts
//! itself. Pure: time is passed as an argument.
//!
//! Normally the accept thread passes connections to the workers one by one, which wakes that thread
//! once and a worker twice per connection. In a storm that costs more than serving the connection.

use std::time::{Duration, Instant};

/// Minimum connections per [`WINDOW`] that count as a storm: 1,000 per second.
const STORM_FROM: usize = 10;
const WINDOW: Duration = Duration::from_millis(10);
/// Limits a worker's batch of connections to `1 / SHARE` of the average number that each worker has
/// received in this storm, which keeps the workers balanced.
const SHARE: usize = 8;
/// Minimum batch of connections that is worth waking a worker to accept.
const RUN_MIN: usize = 8;
const RUN_MAX: usize = 256;

/// Tracks the recent connection rate to detect a connection storm.
pub(super) struct Storm {
    workers: usize,
    since: Instant,
    in_window: usize,
    /// Number of connections accepted in the current connection storm, not counting the current
    /// measurement window; 0 if there is no storm.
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

    /// How many connections in a row the next worker should accept from the socket itself. `None`
    /// means that the accept thread passes connections to the workers one by one.
    pub(super) fn run(&self) -> Option<usize> {
        let run = self.before / (SHARE * self.workers);
        (run >= RUN_MIN).then_some(run.min(RUN_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `count` connections, one per `period`. Returns how many each of four workers gets,
    /// and the largest batch.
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
    fn connections_go_to_workers_one_by_one_at_normal_rates_and_in_small_spikes() {
        assert_eq!(fresh(10_000, Duration::from_micros(1_250)), ([2_500; 4], 1));
        assert_eq!(fresh(200, FAST), ([50; 4], 1));
    }

    #[test]
    fn connection_storm_is_batched_and_balanced_across_workers() {
        for count in (500..30_000).step_by(131) {
            let (got, _) = fresh(count, FAST);
            let (least, most) = (got.iter().min().unwrap(), got.iter().max().unwrap());
            assert!(most - least <= count / 4 / 6, "{count}: {got:?}");
        }
        assert_eq!(fresh(30_000, FAST).1, RUN_MAX);
        assert_eq!(
            fresh(30_000, Duration::from_micros(600)).1,
            RUN_MAX,
            "a storm spread over several nodes"
        );
    }

    #[test]
    fn connections_are_no_longer_accepted_in_batches_after_a_pause() {
        let mut now = Instant::now();
        let mut storm = Storm::new(4, now);
        spread(&mut storm, &mut now, 10_000, FAST);
        assert!(storm.run().is_some());
        storm.accepted(1, now + Duration::from_secs(1));
        assert_eq!(storm.run(), None);
    }
}
