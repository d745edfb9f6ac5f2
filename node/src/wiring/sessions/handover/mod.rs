//! The transport of `mqtt/src/worker/handover`, and **to be deleted** with it. Add nothing here.

pub(crate) mod late;
pub(crate) mod questions;

use std::sync::Arc;

use bytes::Bytes;
use spanmq_mqtt::ports::{BoxFuture, HandoverPeers};
use spanmq_raft::RaftNode;
use spanmq_state::command::Holder;
use spanmq_state::{Epoch, NodeId};

pub(crate) use late::{give_on, settle};
pub(crate) use questions::{orphan, serve};

/// The other nodes, as the broker that serves `home` asks them.
pub(crate) struct HandoverPort {
    pub(crate) raft: RaftNode,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) home: NodeId,
}

impl HandoverPeers for HandoverPort {
    fn freeze(&self, from: Holder, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Option<Bytes>> {
        Box::pin(questions::freeze(self.raft.clone(), from, client_id, epoch))
    }

    fn fence(&self, to: NodeId) -> BoxFuture<Vec<NodeId>> {
        // Asked at once, on our runtime, whoever waits for it.
        let asked = self.runtime.spawn(questions::fence(self.raft.clone(), to));
        // It does not end early but with the whole runtime.
        Box::pin(async move { asked.await.unwrap_or_default() })
    }

    fn take_over(
        &self,
        from: Holder,
        client_id: Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> BoxFuture<Option<Bytes>> {
        Box::pin(questions::take_over(self.raft.clone(), from, client_id, epoch, pending_sources))
    }

    fn others(&self) -> Vec<NodeId> {
        questions::others(&self.raft)
    }

    fn owes(&self, client_id: &str) -> bool {
        orphan(&self.raft, self.home, client_id).is_some()
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.raft.state().cluster().member(node).is_some()
    }
}
