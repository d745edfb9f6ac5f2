//! openraft glue: log and snapshot files, membership, peers, leases, views.
//!
//! [`RaftNode`] is what the rest of the broker holds: propose, read, watch, change the membership,
//! talk to the other nodes. It lives on a tokio runtime of its own (threads `raft`), with one plain
//! thread for the log (`raft-log`), so that nothing on the publish path shares a thread with it.
//!
//! The decisions are pure: joining, voting and bootstrap (`spanmq-membership`), which nodes may
//! acknowledge publishes (`lease`), the content of an entry (`batcher`, `group_commit`), and the
//! effect of a command (`spanmq-state`). The other modules do the I/O: `log` and `machine` are
//! openraft's storage, `network` and `transfer` connect the nodes, `bootstrap` and `join` turn an
//! empty directory into a member, and `leader` serves the requests that need the leader.
//!
//! *Invariants:* the log and the vote are fsynced before they are reported to any node
//! (docs/guarantees.md); a node that lost its Raft data never takes part under its old ID (J4); a
//! lease never extends more than one lease duration past its leader's last quorum confirmation
//! (`lease`).
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing))]
// openraft's traits dictate these large error types, which occur only when the node stops.
#![allow(clippy::result_large_err)]

mod address;
mod address_change;
mod batcher;
mod blocking;
mod bootstrap;
mod certificates;
mod codec;
mod core;
mod fatal;
mod group_commit;
mod handlers;
mod identity;
mod join;
mod kinds;
mod leader;
mod leader_log;
mod lease;
mod lease_tasks;
mod levels;
mod log;
mod machine;
mod members;
mod network;
mod node;
mod options;
mod order;
mod pace;
mod peers;
mod propose;
mod reconfigure;
mod recover;
mod registry;
mod route_gc;
mod sequencer;
mod stage;
mod start;
mod status;
mod tasks;
mod topology;
mod transfer;
mod types;
mod withheld;
mod write_queue;

pub use batcher::BatchLimits;
pub use core::Phase;
pub use fatal::{FatalCause, FatalHook};
pub use identity::IdentityError;
pub use kinds::APPLICATION_KINDS;
pub use lease::{HeldLease, LAG_MAX, LEASE, LeaseTime};
pub use machine::{Events, PayloadStore, StateNotification, StateRef};
pub use node::{MembershipError, RaftNode};
pub use options::{Announcement, PortSecurity, RaftOptions, StartMode};
pub use peers::Peers;
pub use propose::ProposeError;
pub use recover::{RecoverError, Stopped};
pub use stage::JoinError;
pub use start::StartError;
pub use status::{MemberStatus, Role, Status};
pub use types::NodeId;
pub use withheld::Withholding;

/// Cluster port types that appear in this crate's API.
pub use spanmq_port::{
    ClusterSecret, Credentials, DialMap, GivenFiles, JoinToken, PeerId, PeerState, PortTuning,
    RequestError, Wire, WireHandler, WireInbound,
};
