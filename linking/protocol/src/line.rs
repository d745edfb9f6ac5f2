//! The line to a remote: whether it moves, and how much to put on it (decision 28).
//!
//! [`Liveness`] watches one connection, [`Line`] is shared by all connections of a link on one node,
//! and [`Backlog`] judges what waits for them.
//!
//! *Invariant*: no timeout of a link runs while bytes move that its answer may be waiting behind.

mod backlog;
mod budget;
mod liveness;

pub use backlog::{Backlog, BacklogFinding, BacklogSample, Sending};
pub use budget::{Line, LineReport};
pub use liveness::{Liveness, Progress, Traffic, Verdict};
