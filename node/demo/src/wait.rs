//! Waiting that ends when the demo does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;

/// Everything that is waited for may take so long on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);
/// The pause between two looks grows with the wait, as looking costs a busy machine time too.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// Shared by everybody who waits; [`Waiter::end`] makes all of them give up.
#[derive(Debug, Clone, Default)]
pub(crate) struct Waiter(Arc<AtomicBool>);

impl Waiter {
    /// Asks again until there is a value.
    ///
    /// # Errors
    /// Those of `probe`; `what` when it takes too long, or when the demo ends.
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
                bail!("ended before it had begun");
            }
            if start.elapsed() > LIMIT {
                bail!("{what} after {LIMIT:?}");
            }
            std::thread::sleep((start.elapsed() / 10).clamp(PAUSES.0, PAUSES.1));
        }
    }

    /// Asks again until `probe` succeeds: on a busy machine, nodes answer late or elect anew.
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
