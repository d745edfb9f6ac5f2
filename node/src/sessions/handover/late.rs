//! Forwards late messages, which arrive here for sessions that other nodes have taken over.
//! `mqtt/src/worker/late_messages.rs` selects them.

use std::time::Duration;

use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_state::NodeId;

use super::requests::{fence_of, send_late};

/// Delay before retrying to forward late messages (those that arrived after their session moved).
pub(crate) const LATE_RETRY: Duration = Duration::from_secs(2);
/// Interval between requests that ask peers to flush their queued messages for sessions that have
/// left this node.
const FENCE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which messages for sessions that have left this node are forwarded to the new
/// owners.
const FORWARD_INTERVAL: Duration = Duration::from_millis(100);

/// Polls the nodes that may still hold messages for sessions that have moved away, until each has
/// confirmed a fence (a flush of its queue to this node) or is no longer a member.
pub(crate) async fn settle(raft: RaftNode, me: NodeId, broker: BrokerHandle) {
    loop {
        tokio::time::sleep(FENCE_INTERVAL).await;
        // Skip this round unless this node has a lease, which ensures that it knows the current
        // session owners. Each peer that is asked to flush its queue first catches up with this
        // node's Raft state, so it knows the owners too.
        if !raft.lease_held() {
            continue;
        }
        let (pending_sources, mark) = broker.pending_sources();
        let mut asked = tokio::task::JoinSet::new();
        for node in pending_sources {
            let (raft, broker) = (raft.clone(), broker.clone());
            asked.spawn(async move {
                let gone = raft.state().cluster().member(node).is_none();
                let passed = if node == raft.id() {
                    node == me || broker.front().fence(me).await
                } else {
                    gone || fence_of(&raft, node, me).await
                };
                (node, passed)
            });
        }
        for (node, _) in asked.join_all().await.into_iter().filter(|(_, passed)| *passed) {
            broker.settled(node, mark).await;
        }
    }
}

/// Periodically forwards late messages to the current owners of their sessions.
pub(crate) async fn forward_late(raft: RaftNode, broker: BrokerHandle) {
    loop {
        tokio::time::sleep(FORWARD_INTERVAL).await;
        let mut given = tokio::task::JoinSet::new();
        for (client_id, count, batch) in broker.following() {
            let (raft, broker) = (raft.clone(), broker.clone());
            given.spawn(async move {
                if forward_batch(&raft, &broker, &client_id, batch).await {
                    broker.followed(&client_id, count);
                }
            });
        }
        given.join_all().await;
    }
}

/// Forwards one batch of late messages. Returns false if it was not delivered.
async fn forward_batch(
    raft: &RaftNode,
    broker: &BrokerHandle,
    client_id: &str,
    batch: Vec<u8>,
) -> bool {
    let owner = raft.state().sessions().get(client_id).map(|session| session.owner);
    match owner {
        None => {
            broker.stop_following(client_id);
            false
        }
        Some(owner) => send_late(raft, broker, owner.node, batch).await,
    }
}
