//! Ending the wait of deferred proposals, on this node or on all members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_port::RequestError;
use tokio::task::JoinSet;

use super::RaftNode;
use crate::{codec, kinds};

/// How long a flush waits for another member. By then, its gathered writes have left by themselves.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

impl RaftNode {
    /// Waits until the commands that [`RaftNode::propose_deferred`] holds back, and this node's retained
    /// writes, are applied or refused. A member of a cluster waits for a second at most.
    pub async fn flush_deferred(&self) {
        if self.0.proposer.has_deferred() {
            let proposer = self.0.proposer.clone();
            // Ignore an error: it means that the node has stopped.
            let _ = self.0.handle.spawn(async move { proposer.flush().await }).await;
        }
    }

    /// [`RaftNode::flush_deferred`] on all members, after which this node has applied their commands.
    /// Gives up on a member that is unreachable or slow.
    pub async fn flush_members(&self) {
        let mut flushes = JoinSet::new();
        let peers = if self.members_gather() { self.0.core.port.peers() } else { Vec::new() };
        for peer in peers.into_iter().filter(|it| it.state().borrow().is_up()) {
            let consensus = self.0.core.consensus.clone();
            let flush = async move {
                let answer = peer.query(kinds::FLUSH, Bytes::new(), MEMBER_TIMEOUT).await.ok()?;
                let next: u64 = codec::decode(&answer).ok()?;
                Some(consensus.applied(next.checked_sub(1)?).await)
            };
            let limited = async move { _ = tokio::time::timeout(MEMBER_TIMEOUT, flush).await };
            flushes.spawn_on(limited, &self.0.handle);
        }
        self.flush_deferred().await;
        while flushes.join_next().await.is_some() {}
    }

    /// Whether other members may be holding back retained writes.
    pub(super) fn members_gather(&self) -> bool {
        self.0.core.consensus.member_count() > 1
    }

    /// Answers the other members' [`RaftNode::flush_members`] from now on.
    pub(super) fn answer_flushes(&self) {
        // The port outlives the node's handles, and the proposal task must end with those.
        let proposer = Arc::downgrade(&self.0.proposer);
        self.0.core.port.handlers().set_query(
            kinds::FLUSH,
            Arc::new(move |_, _| {
                let proposer = proposer.upgrade();
                Box::pin(async move {
                    let stopping =
                        || RequestError::failed(kinds::STOPPING, "this node is stopping");
                    let next = proposer.ok_or_else(stopping)?.flush().await;
                    Ok(Bytes::from(codec::encode(&next)))
                })
            }),
        );
    }
}
