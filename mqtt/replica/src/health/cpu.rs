//! The latest results of a node's CPU probe.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How many results are kept, and for how long.
const KEPT: usize = 3;
const KEPT_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct CpuProbes(VecDeque<(Instant, Duration)>);

impl CpuProbes {
    /// Call this for each sample. `time` is zero if no probe has run.
    pub(super) fn note(&mut self, now: Instant, time: Duration) {
        self.0.extend((!time.is_zero()).then_some((now, time)));
        while self.0.len() > KEPT || self.0.front().is_some_and(|(at, _)| now - *at >= KEPT_FOR) {
            self.0.pop_front();
        }
    }

    /// The quickest result. A lack of CPU slows every probe, and a busy moment only some.
    pub(super) fn best(&self) -> Option<Duration> {
        self.0.iter().map(|(_, time)| *time).min()
    }
}
