//! The outbound queue: messages that wait for another node or for a linked cluster (decision 20).
//!
//! It decides what each connection sends next, what is sent again, and what happens when the queue is
//! full. Its files are a `spanmq_segment::Spool`. What an answer means is up to each wire protocol.
//!
//! *Invariants*: a lane has one connection, which gets its entries in order; an entry stays until it is
//! removed, sent or not; memory is proportional to what is queued.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod overflow;
mod queue;
#[cfg(test)]
mod tests;

use std::hash::Hasher;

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
