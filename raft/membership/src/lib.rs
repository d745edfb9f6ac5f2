//! How a node comes to a cluster, and whom a cluster lets in (P10, J1–J8).
//!
//! Decides who is let in and who votes, by which steps that comes about, when a node that asks gives up,
//! whether one may found a cluster, and what a restart goes on with. Leaves the network, the disk, the clock and Raft to the
//! shell (`spanmq-raft`).
//!
//! *Invariants*: a node belongs to one cluster until its disk is emptied; one is founded only where
//! every node that was named says that it has none.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod admission;
mod belonging;
mod changing;
mod founding;
mod joining;
mod patience;
mod second;

pub use admission::{
    Admission, JoinRequest, Learner, MembershipRefusal, NodeInfo, admit, failures_left,
    failures_tolerated, next_voter,
};
pub use belonging::{ClusterIdentity, Return, Stage, Unfit, adopt, check_start, found, is_member};
pub use changing::{Roster, Step, Wish, due, next_step};
pub use founding::{Objection, Word, objection};
pub use joining::{Asking, Greeting, Next, Verdict};
pub use patience::{NotLetIn, Patience, SeedAnswer};
pub use second::{is_current, is_second};

/// A member, as Raft numbers it. Drawn at random when a data directory is made, never used again.
pub type NodeId = u64;
