//! What a node knows about the other end of a connection.

use std::sync::Arc;

use crate::hello::{Hello, Purpose};
use crate::identity::{ClusterId, InstanceId, Known, NodeId};

/// The owner's view of the members. Called from connection tasks: it must not block.
pub trait Membership: Send + Sync + 'static {
    /// What is known of `node`.
    fn known(&self, node: NodeId) -> Known;

    /// Whether the cluster stands behind what this node knows of its members: one that lags may
    /// still name a member that was removed.
    fn is_current(&self) -> bool {
        false
    }

    /// A node of another cluster with our name expected to find one of its members here. It has
    /// proved what members prove: a certificate that we trust, or with `--dev` that it is on this
    /// machine.
    fn sought(&self, _by: &Hello) {}

    /// Whether the join token with this serial number is revoked.
    fn is_token_revoked(&self, _serial: u32) -> bool {
        false
    }
}

/// Knows nobody: for a node that joins, for tools and for tests.
impl Membership for () {
    fn known(&self, _node: NodeId) -> Known {
        Known::Unknown
    }
}

/// The other end of one connection, as its handshake proved it.
#[derive(Debug, PartialEq, Eq)]
pub struct PeerInfo {
    pub node_id: NodeId,
    pub node_name: String,
    /// `None` when the peer is joining.
    pub cluster_id: Option<ClusterId>,
    pub instance: InstanceId,
    pub incarnation: u64,
    /// The newest protocol that it speaks.
    pub protocol: u16,
    /// What the connection is for.
    pub purpose: Purpose,
    /// Where members reach it; older versions do not say so.
    pub advertised: Option<String>,
}

/// A cheap handle to [`PeerInfo`].
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Deref)]
#[deref(forward)]
pub struct PeerId(pub(crate) Arc<PeerInfo>);
