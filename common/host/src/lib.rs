//! What a node takes from its machine: threads for blocking work, and connections to its peers.
//!
//! In a test build, a [`Simulator`] can take the place of the machine (decision 62). Each node then
//! runs on the runtime that starts it, and has no thread or socket of its own. In a release,
//! [`simulator`] is constant, and the code that depends on it is left out.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

/// One end of a simulated TCP connection.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// The simulated machines of all nodes in this process. Each call concerns the calling node.
pub trait Simulator: Send + Sync {
    /// How long the next piece of blocking work takes.
    fn blocking_time(&self) -> Duration;

    /// Whether a write to a journal would fail for lack of space.
    fn is_disk_full(&self) -> bool;

    /// Connects to the cluster port at `address`.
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
