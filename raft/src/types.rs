//! The openraft type configuration, and aliases for the openraft types that use it.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use spanmq_state::{Applied, Batch};

pub use spanmq_membership::NodeId;
pub(crate) use spanmq_membership::NodeInfo;

openraft::declare_raft_types!(
    /// The openraft type configuration of the cluster's single Raft group.
    pub(crate) TypeConfig:
        D = Batch,
        R = Applied,
        NodeId = NodeId,
        Node = NodeInfo,
        SnapshotData = SnapshotFile,
);

pub(crate) type Entry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<NodeId>;
pub(crate) type Vote = openraft::Vote<NodeId>;
pub(crate) type StoredMembership = openraft::StoredMembership<NodeId, NodeInfo>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<NodeId, NodeInfo>;
pub(crate) type Snapshot = openraft::Snapshot<TypeConfig>;
pub(crate) type StorageError = openraft::StorageError<NodeId>;
pub(crate) type Raft = openraft::Raft<TypeConfig>;

/// A complete snapshot file, open for reading, so it can be sent even after a newer snapshot has
/// replaced it.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<File>,
    pub(crate) bytes: u64,
}
pub(crate) type Metrics = openraft::RaftMetrics<NodeId, NodeInfo>;
