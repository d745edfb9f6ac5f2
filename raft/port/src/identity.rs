//! Who a node is: the ids that the handshake compares, and what is known of the other side.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The number of a member, as Raft knows it. `0` means "not assigned yet" (while joining).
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
    /// A node that asks to join and has no number yet.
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
    /// Made once by `--init`; two clusters of one name differ in it (C2).
    ClusterId
);
random_id!(
    /// Made when a data directory is made. A node that comes back under its old number with
    /// another instance has lost its vote and log, and must not be taken for the old one (J4).
    InstanceId
);

/// What a node says of itself in every handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// `None` until the node belongs to a cluster.
    pub cluster_id: Option<ClusterId>,
    pub cluster_name: String,
    pub node_id: NodeId,
    pub node_name: String,
    pub instance: InstanceId,
    /// Grows at each start of the process; older runs are void.
    pub incarnation: u64,
    /// `host:port` of its cluster port as others dial it; empty before it listens.
    pub address: String,
}

/// What the cluster knows of a node id, asked on every handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Known {
    /// Never heard of: a new member that we have not applied yet.
    Unknown,
    /// A member, which lives in this data directory.
    Member(InstanceId),
    /// It was a member and has been removed.
    Removed,
}
