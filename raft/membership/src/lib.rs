//! How a node comes to a cluster, and whom a cluster lets in (P10, J1–J8).
//!
//! Decides who may join and who votes, by which steps that comes about, when a node that asks gives up,
//! whether one may bootstrap a cluster, and what a restart goes on with. Leaves the network, the disk, the clock and Raft to the
//! shell (`spanmq-raft`).
//!
//! *Invariants*: a node belongs to one cluster until its disk is emptied; one is bootstrapped only where
//! every node that was named says that it has none.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod bootstrap;
mod duplicate_cluster;
mod identity;
mod join;
mod join_deadline;
mod join_rules;
mod reconfigure;

pub use bootstrap::{BootstrapRefusal, SeedStatus, bootstrap_refusal};
pub use duplicate_cluster::{is_current, is_duplicate};
pub use identity::{
    ClusterIdentity, Resume, Stage, UnusableData, adopt, bootstrap, check_start, is_member,
};
pub use join::{Greeting, JoinAnswer, JoinAttempt, Next};
pub use join_deadline::{JoinDeadline, NotJoined, SeedAnswer};
pub use join_rules::{
    JoinDecision, JoinRequest, Learner, MembershipRefusal, NodeInfo, admit, failures_left,
    failures_tolerated, next_voter,
};
pub use reconfigure::{Goal, MemberSet, Step, due, next_step};

/// A member, as Raft numbers it. Drawn at random when a data directory is made, never used again.
pub type NodeId = u64;
