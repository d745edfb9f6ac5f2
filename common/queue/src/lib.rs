//! The outbound queue: messages queued for another node or for a linked cluster (decision 20).
//!
//! It decides what each connection sends next, what is resent, and what happens when the queue is
//! full. Its files are a `spanmq_segment::Spool`. Every destination reports an [`Outcome`] per
//! message, and a [`Gather`] collects the outcomes of a batch. A destination recognises resent
//! messages with a [`FifoMap`].
//!
//! [`backlog`] and [`loss`] decide what operators learn about all queues, including those of sessions.
//!
//! *Invariants*: each lane maps to one connection, which gets its entries in order; an entry stays
//! until it is removed, sent or not; memory is proportional to the queued data.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod backlog;
mod classes;
mod fifo_map;
mod gather;
mod holder;
mod id_flags;
pub mod loss;
mod outcome;
mod overflow;
pub mod pressure;
mod queue;
pub mod room;
#[cfg(test)]
mod tests;

use std::hash::Hasher;

pub use classes::{ClassAdmission, ClassUsage, admit_to_class};
pub use fifo_map::{FifoMap, FifoSet};
pub use gather::Gather;
pub use holder::{Holder, HolderKind};
pub use id_flags::IdFlag;
pub use outcome::{
    BUSY, EXPIRED, NO_MAJORITY, NO_SPACE, NOT_RETAINED, Outcome, Outcomes, REJECTED, UNREACHABLE,
};
pub use overflow::Overflow;
pub use queue::{Queue, Queued, Tier, Usage};

/// Hashes a publisher's client ID to its lane, within which order holds (W-31). Lanes are stored
/// with their messages, so this hash must never change.
#[must_use]
pub fn lane_of(client_id: &str) -> u64 {
    let mut hasher = siphasher::sip::SipHasher13::new();
    hasher.write(client_id.as_bytes());
    hasher.write_u8(0xff);
    hasher.finish()
}
