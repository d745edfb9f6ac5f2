//! Estimates how long a backlog takes to drain, from the rates of the last ten seconds.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::config::PRIORITIES;

const WINDOW: Duration = Duration::from_secs(10);

/// Tracks the bytes added to and sent from one link buffer, to estimate its drain time.
#[derive(Debug, Default)]
pub struct Drain {
    totals: Totals,
    samples: VecDeque<(Instant, Totals)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    /// Total bytes added to the buffer, indexed by priority.
    added: [u64; PRIORITIES],
    sent: u64,
}

impl Drain {
    pub fn added(&mut self, priority: u8, bytes: usize) {
        self.totals.added[usize::from(priority).min(PRIORITIES - 1)] += bytes as u64;
    }

    pub fn sent(&mut self, bytes: usize) {
        self.totals.sent += bytes as u64;
    }

    /// Records how many bytes were added to the buffer and sent so far. Call it about once a
    /// second.
    pub fn sample(&mut self, now: Instant) {
        // Discard samples from an outage, when nothing was sent: they would distort the rate.
        if self.samples.front().is_some_and(|(_, then)| then.sent == self.totals.sent) {
            self.samples.clear();
        }
        self.samples.push_back((now, self.totals));
        while self.samples.pop_front_if(|(at, _)| *at + WINDOW < now).is_some() {}
    }

    /// Estimated seconds to send a backlog of `bytes` with `priority` or higher. New messages of
    /// these priorities use part of the throughput. `None` if it does not drain at the current
    /// rates.
    pub fn seconds(&self, priority: u8, bytes: u64) -> Option<u64> {
        let ((began, first), (ended, last)) = (self.samples.front()?, self.samples.back()?);
        let added = |totals: &Totals| totals.added.iter().skip(priority.into()).sum::<u64>();
        let spare = (last.sent - first.sent).checked_sub(added(last) - added(first))?;
        let seconds = ended.duration_since(*began).as_secs_f64() * bytes as f64 / spare as f64;
        (spare > 0).then(|| seconds.ceil() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_estimate_after_an_outage_subtracts_higher_priority_traffic() {
        let (start, mut drain) = (Instant::now(), Drain::default());
        for second in 0..64 {
            drain.added(9, 400);
            drain.added(1, 700);
            drain.sent(if second < 60 { 0 } else { 1_000 });
            drain.sample(start + Duration::from_secs(second));
            assert_eq!(drain.seconds(5, 6_000), (second >= 60).then_some(10), "{second}");
        }
        assert_eq!(drain.seconds(1, 6_000), None);
    }
}
