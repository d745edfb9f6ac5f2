//! Copies of a session journal on other nodes. Pure: no I/O, and time is an argument.
//!
//! One node, the *primary*, writes the journal of a home and streams it to *mirrors*. The cluster's
//! Raft group holds the home's [register](spanmq_state::Home), which names the primary and the
//! in-sync copies. A record is *confirmed* when all in-sync copies have it, so any of them can
//! become the next primary. `docs/dev/session-replication.md` gives the rules and their reasons.
//!
//! - [`Primary`]: decides which records are confirmed, and which copies join or leave the in-sync
//!   set.
//! - [`History`]: finds the point at which two copies diverge.
//! - [`fail_over`], [`move_to`]: choose the next primary.
//! - [`place`]: chooses the nodes that should hold copies.
//! - [`Append`]: the wire format of replicated records.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod append;
mod failover;
mod history;
mod placement;
mod primary;

pub use append::Append;
pub use failover::{CopyStatus, fail_over, move_to};
pub use history::{History, Position, Resume};
pub use placement::{Candidate, place};
pub use primary::Primary;
