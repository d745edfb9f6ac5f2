//! Gives `linking` access to the cluster. The leader runs the MQTT links, and other nodes reach it
//! through queries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_linking::Linking;
use spanmq_linking::ports::{BoxFuture, Cluster};
use spanmq_raft::RaftNode;
use spanmq_session::codec::decode_message;
use spanmq_state::{NodeId, RetainedMessage, State};
use tokio::sync::watch;

use crate::query_kind::QueryKind;

pub(crate) struct ClusterPort {
    raft: RaftNode,
    leader: watch::Receiver<Option<NodeId>>,
}

impl ClusterPort {
    pub(crate) fn new(raft: &RaftNode) -> Self {
        Self { raft: raft.clone(), leader: raft.leader() }
    }
}

pub(crate) fn serve(raft: &RaftNode, linking: Arc<Linking>) {
    raft.peers().on_query(QueryKind::Linking, move |_, request| {
        let linking = linking.clone();
        async move { Ok(linking.answer(request).await) }
    });
}

impl Cluster for ClusterPort {
    fn read(&self, visit: &mut dyn FnMut(&State)) {
        visit(&self.raft.state());
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.raft.applied()
    }

    /// Returns the leader. A partitioned leader still considers itself the leader, so this node
    /// counts only while it holds its lease.
    fn runner(&self) -> Option<NodeId> {
        let leader = *self.leader.borrow();
        leader.filter(|leader| *leader != self.raft.id() || self.raft.lease_held())
    }

    fn ask(&self, node: NodeId, request: Bytes, limit: Duration) -> BoxFuture<Option<Bytes>> {
        let raft = self.raft.clone();
        Box::pin(
            async move { raft.peers().query(node, QueryKind::Linking, request, limit).await.ok() },
        )
    }

    fn decode(&self, retained: &RetainedMessage) -> Option<(MessageRecord, Option<Arc<str>>)> {
        let message =
            decode_message(&retained.message.read(), spanmq_clock::Instant::now(), Duration::ZERO)
                .ok()?;
        Some((super::records::to_record(&message), message.origin.link().cloned()))
    }
}
