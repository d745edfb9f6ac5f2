//! What happens when a long-running part of a node panics. There are two policies:
//!
//! - **Restart** ([`Supervisor`], [`restarting`]): the part rebuilds its state from data that
//!   survives the panic, such as the replicated state or a spool. Data that it held only in memory
//!   had not been acknowledged yet.
//! - **End the node** ([`Critical`]): the part cannot be rebuilt, and others would wait for it
//!   forever. The service manager restarts the node, which recovers all acknowledged data.

use std::io::Write as _;
use std::panic::AssertUnwindSafe;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

/// Pause before a restart, so that a part that panics at once does not take a whole core.
pub const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Exit code of a node that stops because of a fatal error.
pub const FATAL_EXIT_CODE: i32 = 70;

static RESTARTS: AtomicU64 = AtomicU64::new(0);

/// The number of restarts after a panic in this process.
pub fn restarts() -> u64 {
    RESTARTS.load(Ordering::Relaxed)
}

/// Counts and logs a restart after a panic. Public for the owners of actix actors, which restart an
/// actor themselves because they must replace its address.
pub fn record_restart(part: &str) {
    RESTARTS.fetch_add(1, Ordering::Relaxed);
    tracing::error!(%part, "a part of the node panicked; restarting it");
}

/// Runs the task that `make` returns until it completes, and creates a new one after each panic.
pub async fn restarting<T: Future<Output = ()>>(part: &str, mut make: impl FnMut() -> T) {
    while AssertUnwindSafe(async { make().await }).catch_unwind().await.is_err() {
        record_restart(part);
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// Spawns [`restarting`] tasks on one runtime. Cheap to clone; works from any thread.
#[derive(Debug, Clone)]
pub struct Supervisor(Handle);

impl Supervisor {
    pub fn new(runtime: Handle) -> Self {
        Self(runtime)
    }

    /// Spawns a task that restarts after a panic. It runs until it completes or the runtime stops.
    pub fn spawn<T>(&self, part: impl Into<String>, mut make: impl FnMut() -> T + Send + 'static)
    where
        T: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(part.into(), Box::new(move || make().boxed()));
    }

    /// Takes a boxed closure instead of a generic one, so that the binary contains the restart loop
    /// once rather than once per supervised task.
    fn spawn_boxed(&self, part: String, make: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>) {
        self.0.spawn(async move { restarting(&part, make).await });
    }
}

/// The start of the schedule that all periodic tasks share.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Creates an interval on the same schedule as all others with this period or a multiple of it, so
/// that a thread with many periodic tasks wakes once for all of them. The first tick is immediate.
pub fn ticker(period: Duration) -> Interval {
    let mut interval = tokio::time::interval_at(*ORIGIN, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// Sleeps until the next tick of a [`ticker`] with this period, and so at most for the period.
pub fn next_tick(period: Duration) -> Sleep {
    let (origin, now) = (*ORIGIN, Instant::now());
    let passed = now.saturating_duration_since(origin).as_nanos() % period.as_nanos().max(1);
    tokio::time::sleep_until(now + (period - Duration::from_nanos(passed as u64)))
}

/// A guard that ends the process if the thread or task holding it panics. The string names that
/// thread or task in the log.
#[derive(Debug)]
pub struct Critical(pub &'static str);

impl Critical {
    /// Logs `why` and exits the process.
    pub fn end(&self, why: &str) -> ! {
        let last =
            format!("FATAL-INVARIANT {} {why}; the node exits and can be started again", self.0);
        tracing::error!("{last}");
        // Also write to stderr: the log may go elsewhere, and is not flushed before the exit.
        let _ = writeln!(std::io::stderr(), "{last}");
        std::process::exit(FATAL_EXIT_CODE)
    }

    /// Runs `task`, and ends the process if it panics.
    pub async fn of<T>(name: &'static str, task: impl Future<Output = T>) -> T {
        let _critical = Self(name);
        task.await
    }
}

impl Drop for Critical {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.end("has panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sleeps_that_begin_at_different_times_end_on_the_same_tick() {
        let day = Duration::from_secs(86_400);
        let first = next_tick(day).deadline();
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert_eq!((first, next_tick(day).deadline()), (*ORIGIN + day, *ORIGIN + day));
    }

    #[tokio::test]
    async fn task_restarts_after_a_panic_but_not_after_completing() {
        let (sender, mut started) = tokio::sync::mpsc::unbounded_channel();
        let mut runs = 0;
        Supervisor::new(Handle::current()).spawn("test", move || {
            runs += 1;
            sender.send(runs).expect("the receiver is open");
            assert!(runs > 1, "a panic while the task is created");
            async move { assert!(runs > 2, "a panic in the task") }
        });
        for run in 1..=3 {
            assert_eq!(started.recv().await, Some(run));
        }
        assert_eq!(started.recv().await, None, "the task has completed");
        assert_eq!(restarts(), 2);
    }
}
