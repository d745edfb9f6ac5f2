//! Polling loops that are cancelled when the demo ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;

/// Timeout of every wait, generous enough for a busy machine.
const LIMIT: Duration = Duration::from_secs(60);
/// Minimum and maximum poll interval. The interval grows during a wait, to reduce load on a busy
/// machine.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// A cancellation flag shared by all waits; [`Waiter::end`] cancels them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Waiter(Arc<AtomicBool>);

impl Waiter {
    /// Polls `probe` until it returns a value.
    ///
    /// # Errors
    /// An error of `probe`, a timeout described by `what`, or cancellation because the demo ends.
    pub(crate) fn until<T>(
        &self,
        what: &str,
        mut probe: impl FnMut() -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        let start = Instant::now();
        loop {
            if let Some(value) = probe()? {
                return Ok(value);
            }
            if self.is_over() {
                bail!("the demo was stopped during startup");
            }
            if start.elapsed() > LIMIT {
                bail!("{what} after {LIMIT:?}");
            }
            std::thread::sleep((start.elapsed() / 10).clamp(PAUSES.0, PAUSES.1));
        }
    }

    /// Retries until `probe` succeeds. On a busy machine, nodes may respond late or elect a new
    /// leader.
    ///
    /// # Errors
    /// As [`Waiter::until`], with the last error of `probe`.
    pub(crate) fn retry<T>(
        &self,
        what: &str,
        mut probe: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut last = None;
        let value = self.until(what, || Ok(probe().map_err(|error| last = Some(error)).ok()));
        value.map_err(|over| match last {
            Some(last) if !self.is_over() => last.context(over),
            _ => over,
        })
    }

    pub(crate) fn end(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
