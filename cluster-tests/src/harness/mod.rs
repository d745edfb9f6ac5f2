//! Real nodes as child processes, the faults that befall them, and waiting without sleeping blindly.

mod command;
pub mod kafka;
pub mod links;
mod node;
mod proxy;
pub mod receiver;
mod reserved;
mod rest;
mod shared;
mod terminal;
pub mod tools;
mod trio;
mod typed;

pub use command::{Env, command, on_node, on_node_with, run_command};
pub use node::{API_KEY, API_SECRET, Addresses, Node, NodeOptions, binary};
pub use proxy::{Fault, FaultProxy};
pub use reserved::free_port;
pub use rest::{Answer, Rest};
pub use shared::{Lease, SharedNode};
pub use terminal::Terminal;
pub use trio::Cluster;
pub use typed::{Typed, at_terminal};

use std::time::{Duration, Instant};

/// How long tests wait at least before they give up. Only a failure takes so long: this is no statement
/// about speed, as a machine that is busy with other things needs many times what a free one does.
pub const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Asks again until `probe` gives a value, for `limit` or, if that is longer, for [`PATIENCE`].
///
/// # Errors
/// As [`within`].
pub fn eventually<T>(
    limit: Duration,
    probe: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    within(limit.max(PATIENCE), probe)
}

/// Asks again until `probe` gives a value; after `limit` the last refusal is the error. The pause grows
/// with the wait, from 20 to 200 ms, because each question takes CPU from the nodes.
///
/// # Errors
/// The text of the last failed probe, with how long we waited.
pub fn within<T>(
    limit: Duration,
    mut probe: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        match probe() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > limit => {
                return Err(error.context(format!("still so after {limit:?}")));
            }
            Err(_) => std::thread::sleep((start.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)),
        }
    }
}
