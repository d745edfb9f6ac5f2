//! Information about the peer at the other end of a connection.

use std::sync::Arc;

use crate::hello::{Hello, Purpose};
use crate::identity::{ClusterId, InstanceId, Known, NodeId};

/// The local view of cluster membership, supplied by the user of the port. Connection tasks call
/// it, so it must not block.
pub trait Membership: Send + Sync + 'static {
    /// The membership status of `node`.
    fn known(&self, node: NodeId) -> Known;

    /// Whether this node's view of the membership is up to date. A lagging node may still list a
    /// member that was removed.
    fn is_current(&self) -> bool {
        false
    }

    /// Called with the `Hello` of each authenticated peer, on both sides of a connection, before
    /// either accepts or refuses the other.
    fn met(&self, _peer: &Hello) {}

    /// Called when a node of another cluster with the same name dials this node, expecting one of
    /// its own members. That node is authenticated like a member: by a trusted certificate or, with
    /// `--dev`, by being on this machine.
    fn sought(&self, _by: &Hello) {}

    /// Whether the join token with this serial number is revoked.
    fn is_token_revoked(&self, _serial: u32) -> bool {
        false
    }
}

/// An empty membership, for a joining node, tools and tests.
impl Membership for () {
    fn known(&self, _node: NodeId) -> Known {
        Known::Unknown
    }
}

/// The identity of the peer on one connection, as established by the handshake.
#[derive(Debug, PartialEq, Eq)]
pub struct PeerInfo {
    pub node_id: NodeId,
    pub node_name: String,
    /// `None` when the peer is joining.
    pub cluster_id: Option<ClusterId>,
    pub instance: InstanceId,
    pub incarnation: u64,
    /// What the connection is for.
    pub purpose: Purpose,
    /// The address at which members reach the peer; empty before it listens.
    pub advertised: String,
    /// The highest feature level that the peer supports.
    pub feature_level: u32,
}

/// A cheap handle to [`PeerInfo`].
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Deref)]
#[deref(forward)]
pub struct PeerId(pub(crate) Arc<PeerInfo>);
