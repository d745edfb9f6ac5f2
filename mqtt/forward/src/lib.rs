//! Forwarding of messages to other nodes of the cluster (docs/ARCHITECTURE.md).
//!
//! This crate decides when a message to a peer can be acknowledged, which messages are resent after
//! a reconnect, which are spooled to disk and read back, which are evicted from a full queue, which duplicates
//! the receiver drops, and when the receiver answers. The shell handles connections, files and
//! clocks. Messages are opaque, except for splitting a burst.
//!
//! *Invariants*: the items of one stream are delivered in sequence order, each at most once per
//! incarnation of the receiver; each item is answered exactly once; the queue is bounded.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod event;
pub mod eviction;
mod frame;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod pass;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;
mod urgency;

pub use event::{Command, Event, Loss, Process, Token};
pub use frame::{BadFrame, Frame, Item, RangeOutcome, decode_record, encode_record, push_answer};
pub use pass::Pass;
pub use receiver::{Received, Receiver};
pub use sender::{Limits, Sender, Stats, first_sequence};
pub use spanmq_queue::Overflow;
pub use spanmq_queue::{BUSY, Outcome, UNREACHABLE};
pub use urgency::{ANSWER_DELAY, Delayed, Urgency};
