//! The line, or network path, to a remote: progress detection and send limits (decision 28).
//!
//! [`Liveness`] watches one connection, [`Line`] is shared by all connections of a link on one
//! node, and [`Backlog`] monitors their queued messages. A link with classes also has a
//! [`ShortQueue`].
//!
//! *Invariant*: a request does not time out while the connection is transferring bytes that the
//! request or its response may be queued behind.

mod backlog;
mod budget;
mod drain;
mod liveness;
mod short_queue;
mod stall;

pub use backlog::{Backlog, BacklogFinding, BacklogSample, Sending, size, time};
pub use budget::{Line, LineReport};
pub use drain::Drain;
pub use liveness::{KeepAlive, Liveness, Progress, Traffic, Verdict};
pub use short_queue::ShortQueue;
pub use stall::{Probes, Stall};
