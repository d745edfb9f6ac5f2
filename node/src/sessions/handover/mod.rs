//! The node-to-node requests for session hand-over (`mqtt/src/worker/handover`). This module is
//! **to be deleted** together with that one, so add nothing here.

pub(crate) mod late;
pub(crate) mod requests;

use std::sync::Arc;

use bytes::Bytes;
use spanmq_mqtt::ports::{BoxFuture, HandoverPeers};
use spanmq_raft::RaftNode;
use spanmq_state::command::Holder;
use spanmq_state::{Epoch, NodeId};

pub(crate) use late::{forward_late, settle};
pub(crate) use requests::{orphan, serve};

/// Implements the hand-over requests to other nodes for the broker instance that serves `home`.
pub(crate) struct HandoverPort {
    pub(crate) raft: RaftNode,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) home: NodeId,
}

impl HandoverPeers for HandoverPort {
    fn freeze(&self, from: Holder, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Option<Bytes>> {
        Box::pin(requests::freeze(self.raft.clone(), from, client_id, epoch))
    }

    fn fence(&self, to: NodeId) -> BoxFuture<Vec<NodeId>> {
        // Spawn on the `node` runtime, so that the requests start even before the future is polled.
        let asked = self.runtime.spawn(requests::fence(self.raft.clone(), to));
        // Treat a failed task as an empty list: it is cancelled only if the runtime shuts down.
        Box::pin(async move { asked.await.unwrap_or_default() })
    }

    fn take_over(
        &self,
        from: Holder,
        client_id: Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> BoxFuture<Option<Bytes>> {
        Box::pin(requests::take_over(self.raft.clone(), from, client_id, epoch, pending_sources))
    }

    fn others(&self) -> Vec<NodeId> {
        requests::others(&self.raft)
    }

    fn owes(&self, client_id: &str) -> bool {
        orphan(&self.raft, self.home, client_id).is_some()
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.raft.state().cluster().member(node).is_some()
    }
}
