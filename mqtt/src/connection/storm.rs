//! When the accept loop lets connections gather in the backlog. Pure: time comes in as an argument.
//!
//! Taken one by one, each connection wakes the accept thread once and a worker twice. In a storm that
//! costs more than serving it.

use std::time::{Duration, Instant};

/// How long connections gather.
pub(super) const GATHER: Duration = Duration::from_millis(1);
/// So many connections within [`WINDOW`] are a storm.
const STORM_FROM: usize = 16;
const WINDOW: Duration = Duration::from_millis(2);
/// No more gathering for so long after one that brought few. These were a few clients that each wait
/// for one connection before they make the next, and gathering only slows them down.
const CALM: Duration = Duration::from_millis(100);

/// How fast connections have come of late.
pub(super) struct Storm {
    since: Instant,
    accepted: usize,
    has_gathered: bool,
    calm_until: Instant,
}

impl Storm {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, accepted: 0, has_gathered: false, calm_until: now }
    }

    pub(super) fn accepted(&mut self) {
        self.accepted += 1;
    }

    /// The backlog is empty. Yields whether the next connections are to gather.
    pub(super) fn gathers(&mut self, now: Instant) -> bool {
        let is_many = self.accepted >= STORM_FROM;
        if self.has_gathered && !is_many {
            self.calm_until = now + CALM;
        }
        self.has_gathered = is_many && now >= self.calm_until;
        if is_many || now - self.since > WINDOW {
            (self.since, self.accepted) = (now, 0);
        }
        self.has_gathered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often the loop gathers in a second, if it finds `waiting` connections after each pause and
    /// otherwise one every `period`.
    fn gatherings(period: Duration, waiting: usize) -> usize {
        let start = Instant::now();
        let (mut storm, mut now, mut count) = (Storm::new(start), start, 0);
        while now - start < Duration::from_secs(1) {
            let gathers = storm.gathers(now);
            count += usize::from(gathers);
            now += if gathers { GATHER } else { period };
            (0..if gathers { waiting } else { 1 }).for_each(|_| storm.accepted());
        }
        count
    }

    #[test]
    fn connections_at_a_usual_rate_never_wait() {
        assert_eq!(gatherings(Duration::from_micros(200), 5), 0);
    }

    #[test]
    fn a_storm_is_gathered_for_as_long_as_it_lasts() {
        assert!(gatherings(Duration::from_micros(50), 20) > 990);
    }

    #[test]
    fn a_few_fast_clients_lose_a_hundredth_of_their_time() {
        assert_eq!(gatherings(Duration::from_micros(50), 4), 10);
    }
}
