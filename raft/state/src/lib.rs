//! The replicated state of a cluster: members, links, routes, session directory, learnt remote
//! routes, retained messages, users, alarms. Pure: no clock, no I/O, no randomness.
//!
//! - [`command`]: the commands in the Raft log, and their replies.
//! - [`State::apply`]: applies one log entry. The same entries produce the same state, replies and
//!   digest on every node.
//! - [`view`]: the lock-free routing view that publishes are matched against, updated after each
//!   apply.
//! - [`Snapshot`] and [`SnapshotDecoder`]: the state as a stream of checksummed chunks.
//!
//! *Invariant:* nothing here depends on the current time. The leader finds expired items with the
//! `due…` functions and proposes a command for them. That command includes the revision or epoch
//! that the leader saw, so a stale proposal has no effect.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod access;
mod alarms;
pub mod backup;
mod changes;
mod cluster;
mod codec;
pub mod command;
mod cow_map;
pub mod deleted_users;
mod digest;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod joining;
pub mod leniency;
mod link_files;
mod links;
pub mod markers;
mod member_count;
pub mod old_forms;
mod payload;
mod portions;
mod precondition;
mod proposals;
pub mod region;
mod region_command;
mod remote;
mod retained;
mod route_entry;
mod routes;
mod sessions;
mod shards;
mod slots;
mod smallest;
mod snapshot;
mod state;
pub mod subgroup;
mod types;
pub mod view;

pub use access::{Access, AccessRecord, RECORDS_MAX};
pub use alarms::kind::AlarmKind;
pub use alarms::{Alarm, Alarms};
pub use changes::{Changes, Event, StoredWrite, ViewOp, Wanted};
pub use cluster::home::{Home, Replica};
pub use cluster::{Cluster, Identity, Setting};
pub use codec::{CodecError, ENCODED_MAX};
pub use command::{
    Applied, Batch, COMMAND_VERSION, Command, Reply, decode_applied, decode_batch, encode_applied,
    encode_batch,
};
pub use cow_map::CowMap;
pub use digest::Digest;
pub use link_files::LinkFiles;
pub use links::{Link, Links};
pub use member_count::MemberCount;
pub use payload::{MovablePayload, Payload, StoredPayload};
pub use portions::portions;
pub use precondition::Subject;
pub use remote::Remotes;
pub use remote::peer::{Actor, LearntRoute, RemoteCluster};
pub use retained::{
    AHEAD_MAX_MS, CONCURRENT_MS, Retained, RetainedMessage, RetainedSearch, Stamp, Timing, Writer,
};
pub use route_entry::{RouteEntry, SharedGroup};
pub use routes::Routes;
pub use routes::replace::NodeRun;
pub use sessions::session::{NEVER_EXPIRES, PendingClaim, PendingWill, Session};
pub use sessions::{DirectoryPart, Sessions};
pub use smallest::Smallest;
pub use snapshot::{
    SNAPSHOT_CHUNK_MAX, SNAPSHOT_VERSION, Snapshot, SnapshotDecoder, SnapshotError,
};
pub use state::State;
pub use types::{AccessKind, Epoch, Incarnation, Millis, NodeId, Opaque, Revision, SecretText};
