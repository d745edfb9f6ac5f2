//! Messages that come here for sessions that other nodes have taken over follow them
//! (`mqtt/src/worker/late_messages.rs` decides which).

use std::time::Duration;

use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_state::NodeId;

use super::questions::{fence_of, give_late};

/// Pause before a late batch is offered again.
pub(crate) const LATE_RETRY: Duration = Duration::from_secs(2);
/// How often the nodes that may hold something are asked.
const ASK: Duration = Duration::from_secs(1);
/// How often what has come is given on.
const GIVE: Duration = Duration::from_millis(100);

/// Asks the nodes that may hold something for sessions that left, until each has let a fence pass
/// or is no member any more.
pub(crate) async fn settle(raft: RaftNode, me: NodeId, broker: BrokerHandle) {
    loop {
        tokio::time::sleep(ASK).await;
        // Whoever asks must know where the sessions are now, so that the others know it, too.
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

/// Gives on what has come for sessions that left, to whoever owns them now.
pub(crate) async fn give_on(raft: RaftNode, broker: BrokerHandle) {
    loop {
        tokio::time::sleep(GIVE).await;
        let mut given = tokio::task::JoinSet::new();
        for (client_id, count, batch) in broker.following() {
            let (raft, broker) = (raft.clone(), broker.clone());
            given.spawn(async move {
                if give(&raft, &broker, &client_id, batch).await {
                    broker.followed(&client_id, count);
                }
            });
        }
        given.join_all().await;
    }
}

/// Gives one batch on; false: it is tried again.
async fn give(raft: &RaftNode, broker: &BrokerHandle, client_id: &str, batch: Vec<u8>) -> bool {
    let owner = raft.state().sessions().get(client_id).map(|session| session.owner);
    match owner {
        None => {
            broker.stop_following(client_id);
            false
        }
        Some(owner) => give_late(raft, broker, owner.node, batch).await,
    }
}
