//! Keeps the cluster port's peer list in line with the membership, and detects this node's removal.

use std::time::Duration;

use bytes::Bytes;
use spanmq_port::{PeerState, RequestError};

use super::lifecycle::Lifecycle;
use crate::consensus::{Consensus, Topology, member_set, membership};
use crate::kinds;
use crate::port::ClusterPort;
use crate::types::NodeId;

/// Timeout for asking a voter whether this node was removed.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// Task that applies membership changes to the port's known members and peer pool, and checks
/// whether this node is still a member.
pub(crate) async fn follow_members(
    consensus: &Consensus,
    port: &ClusterPort,
    lifecycle: &Lifecycle,
) {
    let mut topology = consensus.watch_topology();
    let mut followed = None;
    loop {
        let has_changed = |_: &Topology| followed != Some(membership(&consensus.metrics()));
        if topology.wait_for(has_changed).await.is_err() {
            return;
        }
        let members = {
            let metrics = consensus.metrics();
            followed = Some(membership(&metrics));
            member_set(&metrics)
        };
        #[cfg(feature = "testing")]
        fail::fail_point!("raft::members");
        if !members.nodes.is_empty() {
            port.set_members(&members);
            if members.is_committed && port.known().is_removed(consensus.me()) {
                lifecycle.removed();
            }
        }
    }
}

/// Task that, while there is no leader, checks whether a majority of the other voters report this
/// node as removed. A removed node may never receive the log entry that removes it.
pub(crate) async fn notice_removal(
    consensus: &Consensus,
    port: &ClusterPort,
    lifecycle: &Lifecycle,
) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let voters: Vec<_> = {
            let metrics = consensus.metrics();
            if consensus.silence().leader(&metrics).is_some() {
                continue;
            }
            metrics.membership_config.voter_ids().filter(|id| *id != consensus.me()).collect()
        };
        let mut confirmations = 0;
        for id in &voters {
            confirmations += usize::from(says_removed(port, *id).await);
        }
        if confirmations * 2 > voters.len() {
            lifecycle.removed();
            return;
        }
    }
}

async fn says_removed(port: &ClusterPort, voter: NodeId) -> bool {
    let Some(peer) = port.peer(voter) else { return false };
    if let PeerState::Down { removed_us, .. } = &*peer.state().borrow() {
        return *removed_us;
    }
    let asked = peer.raft(kinds::AM_I_MEMBER, Bytes::new(), ASK_TIMEOUT).await;
    matches!(asked, Err(RequestError::Failed { code: kinds::REMOVED, .. }))
}
