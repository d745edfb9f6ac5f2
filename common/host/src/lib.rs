//! What a node takes from its machine: threads, host names, and connections to its peers and remotes.
//!
//! In a test build, a [`Simulator`] can take the place of the machine (decision 62). Each node then
//! runs on the runtime that starts it, and has no thread or socket of its own. In a release,
//! [`simulator`] is constant, and the code that depends on it is left out.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod local;
mod names;
mod socket;
mod threads;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Builder;
use tokio::task::JoinHandle;

pub use local::LocalThread;
pub use names::{Names, Trust, names};
pub use socket::Socket;
pub use threads::{cores, memory_limit, set_memory_limit, threads_for};

/// How long a thread for blocking work waits for more. Idle threads take turns, so one job a second
/// keeps as many of them alive as this has seconds.
const IDLE_THREAD_LIMIT: Duration = Duration::from_millis(1_500);

/// One end of a simulated TCP connection.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// The simulated machines of all nodes in this process. Each call concerns the calling node.
pub trait Simulator: Send + Sync {
    /// How long the next piece of blocking work takes.
    fn blocking_time(&self) -> Duration;

    /// Whether a write to a journal would fail for lack of space.
    fn is_disk_full(&self) -> bool;

    /// Connects to the cluster port or the MQTT listener at `address`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Connection>>>;

    /// Accepts the connections to the cluster port, until the stream is dropped.
    fn listen(&self, address: SocketAddr) -> BoxStream<'static, Box<dyn Connection>>;
}

#[cfg(feature = "testing")]
static SIMULATOR: std::sync::OnceLock<Box<dyn Simulator>> = std::sync::OnceLock::new();

/// Makes all nodes of this process run in `simulator`.
///
/// # Panics
/// On a second call.
#[cfg(feature = "testing")]
pub fn simulate(simulator: impl Simulator + 'static) {
    assert!(SIMULATOR.set(Box::new(simulator)).is_ok(), "a process has one simulator");
}

/// The simulator, if this process has one.
#[inline]
#[must_use]
pub fn simulator() -> Option<&'static dyn Simulator> {
    #[cfg(feature = "testing")]
    return SIMULATOR.get().map(|it| &**it);
    #[cfg(not(feature = "testing"))]
    None
}

#[inline]
#[must_use]
pub fn is_simulated() -> bool {
    simulator().is_some()
}

/// Configures a runtime with `threads` for its tasks. The further threads that a burst of blocking work
/// starts end soon after it.
#[must_use]
pub fn runtime(name: &str, threads: usize) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name(name).thread_keep_alive(IDLE_THREAD_LIMIT);
    builder
}

/// Starts `work` on a thread that may block. In a simulation it runs at once from start to end, after
/// a delay, so it must not wait for another task.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match simulator() {
        None => tokio::task::spawn_blocking(work),
        Some(simulator) => tokio::spawn(async {
            tokio::time::sleep(simulator.blocking_time()).await;
            work()
        }),
    }
}

/// Runs `work` as [`spawn_blocking`] does, and returns its result or passes on its panic. Never
/// returns if the runtime stops first.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}

/// Runs `work` in the calling task, while the other tasks of its thread move to another one.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    if is_simulated() { work() } else { tokio::task::block_in_place(work) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn periodic_work_does_not_keep_the_threads_of_a_burst() {
        const BURST: usize = 16;
        static ENDED: AtomicUsize = AtomicUsize::new(0);
        let mut builder = runtime("test", 1);
        builder.enable_time().on_thread_stop(|| _ = ENDED.fetch_add(1, Ordering::Relaxed));
        builder.build().expect("a runtime").block_on(async {
            let barrier = Arc::new(Barrier::new(BURST));
            let burst = vec![barrier; BURST].into_iter().map(|it| blocking(move || it.wait()));
            futures_util::future::join_all(burst).await;
            let periodic = async {
                while ENDED.load(Ordering::Relaxed) < BURST / 2 {
                    blocking(|| ()).await;
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            };
            let ended = tokio::time::timeout(Duration::from_secs(30), periodic).await;
            assert!(ended.is_ok(), "only {ENDED:?} of {BURST} threads have ended");
        });
    }
}
