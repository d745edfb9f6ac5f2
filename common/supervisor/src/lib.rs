//! What happens when a long-running part of a node panics. There are two policies:
//!
//! - **Restart** ([`Supervisor`], [`restarting`]): the part rebuilds its state from what outlives it,
//!   such as the replicated state or a spool. What it held only in memory was not acknowledged yet.
//! - **End the node** ([`Critical`]): the part cannot be rebuilt, and others would wait for it forever.
//!   The service manager starts the node again, and it reads back what was acknowledged.

use std::io::Write as _;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

/// Pause before a restart, so that a part that panics at once does not take a whole core.
pub const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Exit code of a node that must not go on.
pub const FATAL_EXIT_CODE: i32 = 70;

static RESTARTS: AtomicU64 = AtomicU64::new(0);

/// How often a part of this process was restarted.
pub fn restarts() -> u64 {
    RESTARTS.load(Ordering::Relaxed)
}

/// Counts and logs a restart. Owners of actix actors call it: only they can replace an actor's address.
pub fn record_restart(part: &str) {
    RESTARTS.fetch_add(1, Ordering::Relaxed);
    tracing::error!(%part, "a part of the node panicked; it starts again");
}

/// Runs the task that `make` returns until it ends by itself, and makes a new one after each panic.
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

    /// Starts a part. It runs until it ends by itself or the runtime stops.
    pub fn spawn<T>(&self, part: impl Into<String>, mut make: impl FnMut() -> T + Send + 'static)
    where
        T: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(part.into(), Box::new(move || make().boxed()));
    }

    /// Not generic, so that the binary has one copy of the task's code for all parts.
    fn spawn_boxed(&self, part: String, make: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>) {
        self.0.spawn(async move { restarting(&part, make).await });
    }
}

/// Ends the process when the thread or task that holds it panics. The text names the part.
#[derive(Debug)]
pub struct Critical(pub &'static str);

impl Critical {
    /// Ends the process with `why` as its last line.
    pub fn end(&self, why: &str) -> ! {
        let last =
            format!("FATAL-INVARIANT {} {why}; the node ends and can be started again", self.0);
        tracing::error!("{last}");
        // The log may go elsewhere, and has no time to be written.
        let _ = writeln!(std::io::stderr(), "{last}");
        std::process::exit(FATAL_EXIT_CODE)
    }

    /// Runs a task that must not end by a panic.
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
    async fn a_part_that_panics_is_made_again_and_one_that_ends_is_not() {
        let (sender, mut started) = tokio::sync::mpsc::unbounded_channel();
        let mut runs = 0;
        Supervisor::new(Handle::current()).spawn("test", move || {
            runs += 1;
            sender.send(runs).expect("the test listens");
            assert!(runs > 1, "a panic while the task is made");
            async move { assert!(runs > 2, "a panic in the task") }
        });
        for run in 1..=3 {
            assert_eq!(started.recv().await, Some(run));
        }
        assert_eq!(started.recv().await, None, "it has ended, and its maker with it");
        assert_eq!(restarts(), 2);
    }
}
