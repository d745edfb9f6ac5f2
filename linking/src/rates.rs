//! Tracks the rate of messages queued for a link, per second.

use std::collections::VecDeque;
use std::time::Instant;

/// Five minutes of samples, one per 10 s.
const KEPT: usize = 30;

#[derive(Debug)]
pub(crate) struct Rates {
    sampled_at: Instant,
    matched_then: u64,
    last: f64,
    max: f64,
    recent: VecDeque<f64>,
}

impl Rates {
    pub(crate) fn new(matched_then: u64) -> Self {
        let sampled_at = Instant::now();
        Self { sampled_at, matched_then, last: 0.0, max: 0.0, recent: VecDeque::new() }
    }

    /// Takes a sample. Called every 10 s with the total number of messages so far.
    pub(crate) fn sample(&mut self, matched: u64) {
        let seconds = self.sampled_at.elapsed().as_secs_f64().max(0.001);
        self.last = matched.saturating_sub(self.matched_then) as f64 / seconds;
        self.max = self.max.max(self.last);
        self.recent.push_back(self.last);
        if self.recent.len() > KEPT {
            self.recent.pop_front();
        }
        (self.sampled_at, self.matched_then) = (Instant::now(), matched);
    }

    /// Returns the latest rate, the five-minute mean and the maximum.
    pub(crate) fn view(&self) -> [f64; 3] {
        let mean = self.recent.iter().sum::<f64>() / self.recent.len().max(1) as f64;
        [self.last, mean, self.max]
    }
}
