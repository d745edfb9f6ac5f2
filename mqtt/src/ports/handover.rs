//! The requests that `worker::handover` sends to other nodes. **To be deleted** with that module;
//! add nothing here.

use std::sync::Arc;

use bytes::Bytes;
use spanmq_state::command::Holder;
use spanmq_state::{Epoch, NodeId};

use super::BoxFuture;

/// Requests to other nodes during the hand-over of a single session.
pub trait HandoverPeers: Send + Sync + 'static {
    /// Asks the previous owner to freeze a session: to close its connection and record which
    /// messages it still receives. Returns the result of `BrokerHandle::freeze` on that node, or
    /// `None` if the node is unreachable or does not have the session.
    fn freeze(&self, from: Holder, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Option<Bytes>>;

    /// Asks each other node to catch up with this node's applied Raft state, and then to confirm
    /// that all messages it has routed to node `to` have arrived (`BrokerHandle::fence`). Returns
    /// the nodes that did not confirm in time, which may still have undelivered messages for `to`.
    fn fence(&self, to: NodeId) -> BoxFuture<Vec<NodeId>>;

    /// Fetches a copy of a frozen session from its previous owner, by calling
    /// `BrokerHandle::hand_over` on that node.
    fn take_over(
        &self,
        from: Holder,
        client_id: Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> BoxFuture<Option<Bytes>>;

    /// The other nodes of the cluster, reachable or not.
    fn others(&self) -> Vec<NodeId>;

    /// Whether another node took this session over while this node was unreachable. If so, all
    /// messages queued here for the session must be forwarded to its new owner.
    fn owes(&self, client_id: &str) -> bool;

    /// Whether a node is a member of the cluster, reachable or not.
    fn is_member(&self, node: NodeId) -> bool;
}
