//! openraft glue: log and snapshot files, membership, peers, leases, views.
//!
//! [`RaftNode`] is what the rest of the broker holds: propose, read, watch, change the membership,
//! talk to the other nodes. It lives on a tokio runtime of its own (threads `raft`), with one plain
//! thread for the log (`raft-log`), so that nothing on the publish path shares a thread with it.
//!
//! A node consists of these parts, which `core` connects. Each uses only those listed before it.
//!
//! | module | concern |
//! |---|---|
//! | `identity` | the data directory and the identity file |
//! | `consensus` | the openraft instance, with `log` and `machine` as its storage |
//! | `compaction` | when a snapshot is taken and the log is purged |
//! | `voting` | whether this node may vote, after a restore of its data directory |
//! | `port` | the cluster port: address, certificate, peers |
//! | `leader` | the leader's writes to the log |
//! | `lease` | which nodes may acknowledge publishes |
//! | `membership` | the leader's changes of the membership |
//! | `requests` | requests from any node to the leader |
//! | `proposals` | batching and ordering of this node's proposals |
//! | `server` | the handlers of the cluster port |
//! | `member` | this node's phase, and its record in the cluster |
//! | `joining` | bootstrap, join and restart |
//!
//! Before any of them opens the data directory of an earlier cluster protocol, `upgrade` waits until a
//! majority of the cluster speaks this one.
//!
//! The decisions are pure: joining, voting and bootstrap (`spanmq-membership`), leases
//! (`lease::rules`), the content of an entry (`proposals::batcher`, `leader::group_commit`), and
//! the effect of a command (`spanmq-state`).
//!
//! *Invariants:* the log and the vote are fsynced before they are reported to any node
//! (docs/guarantees.md); a node that lost its Raft data never takes part under its old ID (J4); a
//! lease never extends more than one lease duration past its leader's last quorum confirmation
//! (`lease`).
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing))]

mod blocking;
mod codec;
mod compaction;
mod consensus;
mod core;
mod election;
mod fatal;
mod identity;
mod joining;
mod kinds;
mod leader;
mod lease;
mod lease_time;
mod log;
mod machine;
mod member;
mod membership;
mod node;
mod options;
mod peers;
mod port;
mod proposals;
mod recover;
mod repair;
mod requests;
mod server;
mod start;
mod tasks;
mod types;
mod upgrade;
mod voting;

pub use fatal::{FatalCause, FatalHook};
pub use identity::IdentityError;
pub use kinds::APPLICATION_KINDS;
pub use lease::HeldLease;
pub use lease_time::LeaseTime;
pub use machine::{Events, PayloadStore, StateNotification, StateRef};
pub use member::{JoinError, Phase};
pub use membership::Withholding;
pub use node::{Delays, MemberStatus, MembershipError, RaftNode, Role, Status, is_cut_off};
pub use options::{
    Announcement, BatchLimits, LAG_MAX, LEASE, PortSecurity, RaftOptions, StartMode,
};
pub use peers::Peers;
pub use proposals::ProposeError;
pub use recover::{RecoverError, Stopped};
pub use repair::{RaftCondition, RaftRepair};
pub use start::StartError;
pub use types::NodeId;
pub use upgrade::UpgradeGate;

/// Cluster port types that appear in this crate's API.
pub use spanmq_membership::{Evidence, Isolation, IsolationWatch, Surroundings};
pub use spanmq_port::{
    ClusterSecret, Credentials, DialMap, GivenFiles, JoinToken, PeerId, PeerState, PortTuning,
    RequestError, Wire, WireHandler, WireInbound,
};
