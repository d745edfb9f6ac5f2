//! Times recurring work for a periodic health check, including work that never ends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Times any number of overlapping runs of one kind of work. Clones share their measurements.
#[derive(Debug, Clone, Default)]
pub struct Stopwatch(Arc<Mutex<Runs>>);

#[derive(Debug, Default)]
struct Runs {
    /// The start of each unfinished run, oldest first.
    running: Vec<Instant>,
    /// The longest run that has ended since the last reading.
    longest: Duration,
}

/// One run of the work. It ends when this is dropped.
#[derive(Debug)]
#[must_use = "dropping it ends the run"]
pub struct Timing {
    stopwatch: Stopwatch,
    began: Instant,
}

impl Stopwatch {
    /// Begins a run.
    pub fn start(&self) -> Timing {
        let mut runs = self.runs();
        let began = Instant::now();
        runs.running.push(began);
        Timing { stopwatch: self.clone(), began }
    }

    /// How long the oldest unfinished run has taken; `None` if there is none.
    #[must_use]
    pub fn running_for(&self) -> Option<Duration> {
        self.runs().running.first().map(Instant::elapsed)
    }

    /// The longest run that has ended since the last call, or that is unfinished.
    #[must_use]
    pub fn take_longest(&self) -> Duration {
        let unfinished = self.running_for().unwrap_or_default();
        std::mem::take(&mut self.runs().longest).max(unfinished)
    }

    fn runs(&self) -> MutexGuard<'_, Runs> {
        // Poisoning is ignored: no code under the lock can leave the runs half updated.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Timing {
    fn drop(&mut self) {
        let mut runs = self.stopwatch.runs();
        if let Some(at) = runs.running.iter().position(|began| *began == self.began) {
            runs.running.remove(at);
        }
        runs.longest = runs.longest.max(self.began.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_run_counts_in_every_reading_and_a_finished_one_in_one() {
        let (stopwatch, pause) = (Stopwatch::default(), Duration::from_millis(5));
        let slow = stopwatch.start();
        std::thread::sleep(pause);
        drop(stopwatch.start());
        assert!(stopwatch.take_longest() >= pause && stopwatch.take_longest() >= pause);
        drop(slow);
        assert_eq!(stopwatch.running_for(), None);
        assert!(stopwatch.take_longest() >= pause);
        assert_eq!(stopwatch.take_longest(), Duration::ZERO);
    }
}
