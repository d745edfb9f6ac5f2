//! The line to a remote: whether it moves, and how much to put on it (decision 28).
//!
//! [`Liveness`] watches one connection, [`Line`] is shared by all connections of a link on one node,
//! and [`Backlog`] judges what waits for them. A link with classes also keeps a [`ShortQueue`].
//!
//! *Invariant*: no timeout of a link runs while bytes move that its answer may be waiting behind.

mod backlog;
mod budget;
mod drain;
mod liveness;
mod short_queue;

pub use backlog::{Backlog, BacklogFinding, BacklogSample, Sending, size, time};
pub use budget::{Line, LineReport};
pub use drain::Drain;
pub use liveness::{Liveness, Progress, Traffic, Verdict};
pub use short_queue::ShortQueue;
