//! Keeps the cluster port's peer list in line with the membership, and detects this node's removal.

use std::{sync::Arc, time::Duration};

use spanmq_membership::Stage;
use spanmq_port::{NodeId as PortNodeId, PeerState, RequestError};

use crate::core::{Core, Phase};
use crate::stage::set_stage;
use crate::topology::{Topology, member_set, membership};
use crate::types::NodeId;
use crate::{kinds, lease_tasks};

/// Timeout for asking a voter whether this node was removed.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// Task that applies membership changes to the port's known members and peer pool, and checks
/// whether this node is still a member.
pub(crate) async fn follow_members(core: Arc<Core>) {
    let mut topology = core.topology.clone();
    let mut followed = None;
    loop {
        let has_changed = |_: &Topology| followed != Some(membership(&core.metrics.borrow()));
        if topology.wait_for(has_changed).await.is_err() {
            return;
        }
        let members = {
            let metrics = core.metrics.borrow();
            followed = Some(membership(&metrics));
            member_set(&metrics)
        };
        #[cfg(feature = "testing")]
        fail::fail_point!("raft::members");
        if !members.nodes.is_empty() {
            core.known.set(&members);
            let others = members.nodes.iter().filter(|(id, _)| **id != core.me);
            core.pool.set(others.map(|(id, info)| (PortNodeId(*id), &*info.name, &*info.addr)));
            if members.is_committed && core.known.is_removed(core.me) {
                removed(&core);
            }
        }
    }
}

/// Task that, while there is no leader, checks whether a majority of the other voters report this
/// node as removed. A removed node may never receive the log entry that removes it.
pub(crate) async fn notice_removal(core: Arc<Core>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let voters: Vec<_> = {
            let metrics = core.metrics.borrow();
            if metrics.current_leader.is_some() {
                continue;
            }
            metrics.membership_config.voter_ids().filter(|id| *id != core.me).collect()
        };
        let mut confirmations = 0;
        for id in &voters {
            confirmations += usize::from(says_removed(&core, *id).await);
        }
        if confirmations * 2 > voters.len() {
            removed(&core);
            return;
        }
    }
}

async fn says_removed(core: &Core, voter: NodeId) -> bool {
    let Some(peer) = core.pool.get(PortNodeId(voter)) else { return false };
    if let PeerState::Down { removed_us, .. } = &*peer.state().borrow() {
        return *removed_us;
    }
    let asked = peer.raft(kinds::LEASE, lease_tasks::lease_request(0), ASK_TIMEOUT).await;
    matches!(asked, Err(RequestError::Failed { code: kinds::REMOVED, .. }))
}

/// Records, on disk and in the phase, that this node was removed from its cluster.
pub(crate) fn removed(core: &Core) {
    if *core.phase.borrow() == Phase::Removed {
        return;
    }
    tracing::info!("this node was removed from its cluster");
    if let Err(error) = set_stage(core, Stage::Left) {
        tracing::error!(%error, "the identity file cannot be written");
    }
    core.phase.send_replace(Phase::Removed);
}
