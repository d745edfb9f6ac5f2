//! The outbound queue: messages that wait for another node or for a linked cluster (decision 20).
//!
//! It decides what each connection sends next, what is sent again, and what happens when the queue is
//! full. Its files are a `spanmq_segment::Spool`. Every destination answers with an [`Outcome`], and
//! a [`Gather`] collects the answers to a batch.
//!
//! *Invariants*: a lane has one connection, which gets its entries in order; an entry stays until it is
//! removed, sent or not; memory is proportional to what is queued.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod classes;
mod gather;
mod outcome;
mod overflow;
mod queue;
#[cfg(test)]
mod tests;

use std::hash::Hasher;

pub use classes::{ClassAdmission, ClassUsage, admit_to_class};
pub use gather::Gather;
pub use outcome::{
    BUSY, EXPIRED, NOT_RETAINED, Outcome, Outcomes, REJECTED, TOO_LARGE, UNREACHABLE,
};
pub use overflow::{Admission, Overflow};
pub use queue::{Queue, Queued, Tier, Usage};

/// The lane of a publisher (W-31). Lanes are stored with their messages, so this hash must never change.
#[must_use]
pub fn lane_of(client_id: &str) -> u64 {
    let mut hasher = siphasher::sip::SipHasher13::new();
    hasher.write(client_id.as_bytes());
    hasher.write_u8(0xff);
    hasher.finish()
}
