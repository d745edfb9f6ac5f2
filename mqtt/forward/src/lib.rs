//! Messages to other nodes of the cluster (docs/ARCHITECTURE.md).
//!
//! Decides when a message to a peer counts as held, what is sent again after a broken wire, what
//! goes to the spool on disk, what is evicted when the queue is full, which repeats a receiver drops, and
//! when it answers. Leaves wires, files and clocks to the shell, and looks into messages only to
//! split a burst.
//!
//! *Invariants*: items of one stream are delivered in the order of their sequence numbers, each at
//! most once per run of the receiver; an item is answered exactly once; what waits is bounded.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod event;
pub mod eviction;
mod frame;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;
mod urgency;

pub use event::{Command, Event, Process, Token};
pub use frame::{Answer, BadFrame, Frame, Item, Version, push_answer};
pub use receiver::{Received, Receiver};
pub use sender::{Limits, Sender, Stats, first_sequence};
pub use spanmq_queue::Overflow;
pub use spanmq_queue::{BUSY, Outcome, UNREACHABLE};
pub use urgency::{ANSWER_DELAY, Delayed, Urgency};
