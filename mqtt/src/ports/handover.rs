//! What `worker::handover` asks of other nodes, and **to be deleted** with it. Add nothing here.

use std::sync::Arc;

use bytes::Bytes;
use spanmq_state::command::Holder;
use spanmq_state::{Epoch, NodeId};

use super::BoxFuture;

/// The questions of the hand-over of single sessions.
pub trait HandoverPeers: Send + Sync + 'static {
    /// Asks the previous owner of a session to freeze it: its connection ends, and the owner notes
    /// what still comes. The answer is that of `BrokerHandle::freeze` there. `None`: that node is
    /// unreachable or does not have it.
    fn freeze(&self, from: Holder, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Option<Bytes>>;

    /// Asks the other nodes to answer when everything that they had routed to `to` has come there
    /// (`BrokerHandle::fence`), once they go by all that this node has applied. Yields those that did
    /// not say so in time: they may hold something.
    fn fence(&self, to: NodeId) -> BoxFuture<Vec<NodeId>>;

    /// Fetches a copy of a frozen session from its previous owner: the answer of
    /// `BrokerHandle::hand_over` there.
    fn take_over(
        &self,
        from: Holder,
        client_id: Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> BoxFuture<Option<Bytes>>;

    /// The other nodes of the cluster, reachable or not.
    fn others(&self) -> Vec<NodeId>;

    /// Whether somebody took this session over while this node could not be asked: all that waits
    /// here for it is owed to its owner.
    fn owes(&self, client_id: &str) -> bool;

    /// Whether a node is a member of the cluster, reachable or not.
    fn is_member(&self, node: NodeId) -> bool;
}
