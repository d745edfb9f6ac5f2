//! Rules for bootstrapping a cluster, joining one and changing its membership (P10, J1–J8).
//!
//! Decides which nodes may join and vote, the steps of a membership change, when a joining node
//! gives up, whether a node may bootstrap a cluster, how a restarted or upgraded node resumes, and
//! whether a node is cut off. The network, the disk, the clock and Raft are left to the shell
//! (`spanmq-raft`).
//!
//! *Invariants*: a node belongs to one cluster until its disk is wiped; a cluster is bootstrapped
//! only if every seed node reports that it has none.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod bootstrap;
mod duplicate_cluster;
mod identity;
mod isolation;
mod join;
mod join_deadline;
mod join_level;
mod join_rules;
mod reconfigure;
mod restored;
mod upgrade;

pub use bootstrap::{BootstrapRefusal, SeedStatus, bootstrap_refusal};
pub use duplicate_cluster::{is_current, is_duplicate};
pub use identity::{
    ClusterIdentity, Resume, Stage, UnusableData, adopt, bootstrap, check_start, is_member,
};
pub use isolation::{Evidence, Isolation, IsolationWatch, Surroundings};
pub use join::{HandshakeResult, JoinAnswer, JoinAttempt, Next};
pub use join_deadline::{JoinDeadline, NotJoined, SeedAnswer};
pub use join_level::check_level;
pub use join_rules::{
    JoinDecision, JoinRequest, Learner, MembershipRefusal, NodeInfo, admit, failures_left,
    failures_tolerated, next_voter,
};
pub use reconfigure::{Goal, MemberSet, Step, due, next_step};
pub use restored::{LogPosition, LogSummary, Memory, restored_advice, restored_may_elect};
pub use upgrade::{Sighting, UpgradeCensus};

/// The Raft ID of a member. Chosen at random when a data directory is created, and never reused.
pub type NodeId = u64;
