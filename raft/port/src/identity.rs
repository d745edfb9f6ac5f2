//! Node identity: the IDs that the handshake compares, and the membership status of a peer.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A member's Raft node ID. `0` means "not assigned yet" (while joining).
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Serialize,
    Deserialize,
    Display,
)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The ID of a joining node that has not been assigned one yet.
    pub const UNASSIGNED: NodeId = NodeId(0);
}

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[derive(derive_more::Debug, derive_more::Display)]
        #[debug("{self}")]
        #[display("{}", data_encoding::HEXLOWER.encode(_0))]
        pub struct $name(pub [u8; 16]);
    };
}

random_id!(
    /// Generated once by `--init`. Distinguishes two clusters with the same name (C2).
    ClusterId
);
random_id!(
    /// Generated when a data directory is created. A node that returns with its old node ID but a
    /// different instance ID has lost its Raft vote and log, and must not be mistaken for the old
    /// member (J4).
    InstanceId
);

/// The identity that a node presents in every handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// `None` until the node belongs to a cluster.
    pub cluster_id: Option<ClusterId>,
    pub cluster_name: String,
    pub node_id: NodeId,
    pub node_name: String,
    pub instance: InstanceId,
    /// Increases at each process start, which fences earlier incarnations.
    pub incarnation: u64,
    /// `host:port` at which other nodes dial this node's cluster port; empty before it listens.
    pub address: String,
    /// The highest feature level that this node supports.
    pub feature_level: u32,
}

/// The membership status of a node ID. It is looked up at every handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Known {
    /// Not known here, such as a new member whose log entry this node has not applied yet.
    Unknown,
    /// A member, with the instance ID of its data directory.
    Member(InstanceId),
    /// A former member that has been removed.
    Removed,
}
