//! The test harness: real nodes as child processes, fault injection, and polling instead of fixed
//! sleeps.

mod cluster;
mod command;
mod cpu_limit;
pub mod kafka;
pub mod links;
mod node;
mod proxy;
pub mod receiver;
mod reload;
mod reserved;
mod rest;
mod shared;
mod terminal;
pub mod tools;
mod typed;
pub mod users;

pub use cluster::Cluster;
pub use command::{Env, command, on_node, on_node_with, run_command};
pub use cpu_limit::CpuLimit;
pub use node::{API_KEY, API_SECRET, Addresses, Node, NodeOptions, binary};
pub use proxy::{Fault, FaultProxy};
pub use reserved::free_port;
pub use rest::{Rest, RestResponse};
pub use shared::{Lease, SharedNode};
pub use terminal::Terminal;
pub use typed::{InteractiveOutput, at_terminal};

use std::time::{Duration, Instant};

/// The minimum timeout of a wait in a test. It is not a performance requirement: only a failing
/// test waits this long, and a busy machine can be many times slower than an idle one.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Polls `probe` until it succeeds, for `limit` or [`WAIT_TIMEOUT`], whichever is longer.
///
/// # Errors
/// As [`within`].
pub fn eventually<T>(
    limit: Duration,
    probe: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    within(limit.max(WAIT_TIMEOUT), probe)
}

/// Polls `probe` until it succeeds or `limit` has passed. The interval grows from 20 to 200 ms,
/// because each probe takes CPU time from the nodes.
///
/// # Errors
/// On timeout: the last error of `probe`, with the time waited.
pub fn within<T>(
    limit: Duration,
    mut probe: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match probe() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > limit => {
                return Err(error.context(format!("timed out after {limit:?}")));
            }
            Err(_) => std::thread::sleep((start.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)),
        }
    }
}
