//! Transfer of the leadership to another voter.

use std::{sync::atomic::Ordering, time::Duration};

use spanmq_membership::MembershipRefusal;
use spanmq_port::RequestError;

use super::{Leadership, refused};
use crate::kinds;
use crate::types::{Metrics, NodeId};

/// How many times a leadership transfer asks the target node to start an election before it gives
/// up.
const TRANSFER_ATTEMPTS: usize = 3;
/// Time for in-flight entries to commit after a leadership transfer has stopped new writes.
const SETTLE: Duration = Duration::from_millis(100);

impl Leadership {
    /// Transfers leadership to another voter: stops the heartbeats, and asks the target to start an
    /// election once the followers' leader lease has expired. A transfer to this node does nothing.
    pub(crate) async fn transfer(&self, to: Option<NodeId>) -> Result<(), RequestError> {
        if to == Some(self.consensus.me()) {
            return Ok(());
        }
        let target = {
            let metrics = self.consensus.metrics();
            let matched = metrics.replication.clone().unwrap_or_default();
            let mut voters: Vec<NodeId> = metrics
                .membership_config
                .voter_ids()
                .filter(|id| *id != self.consensus.me())
                .collect();
            voters.sort_by_key(|id| std::cmp::Reverse(matched.get(id).copied().flatten()));
            voters.into_iter().find(|id| to.is_none_or(|to| to == *id))
        };
        let target = target.ok_or_else(|| {
            let wanted = to.map_or("another voter".to_owned(), |to| format!("voter {to}"));
            refused(&MembershipRefusal::NoSuchMember { wanted })
        })?;
        let _guard = TransferGuard::begin(self)?;
        match self.trigger_election(target).await {
            true => Ok(()),
            false => Err(RequestError::Deadline),
        }
    }

    /// Asks `target` to start an election once the followers' leader lease has expired, and returns
    /// whether another node became leader. In-flight entries renew that lease, so the first attempt
    /// may be too early.
    async fn trigger_election(&self, target: NodeId) -> bool {
        let leader_lease =
            Duration::from_millis(self.consensus.raft().config().election_timeout_max);
        for _ in 0..TRANSFER_ATTEMPTS {
            tokio::time::sleep(SETTLE + leader_lease).await;
            if let Some(peer) = self.port.peer(target) {
                let asked = peer.query(kinds::ELECT, bytes::Bytes::new(), leader_lease).await;
                tracing::info!(target, ?asked, "transferring the leadership");
            }
            let other = |now: &Metrics| {
                now.current_leader.is_some_and(|leader| leader != self.consensus.me())
            };
            if self.consensus.metrics_until(leader_lease, other).await {
                return true;
            }
        }
        false
    }
}

/// Guard for a leadership transfer: until it is dropped, the leader sends no heartbeats and accepts
/// no writes. Dropping restores both even if the transfer is cancelled; otherwise the node could
/// never lead again.
struct TransferGuard<'a>(&'a Leadership);

impl<'a> TransferGuard<'a> {
    fn begin(leadership: &'a Leadership) -> Result<Self, RequestError> {
        if leadership.transferring.swap(true, Ordering::Relaxed) {
            return Err(refused(&MembershipRefusal::TransferInProgress));
        }
        leadership.consensus.raft().runtime_config().heartbeat(false);
        Ok(Self(leadership))
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.0.consensus.raft().runtime_config().heartbeat(true);
        self.0.transferring.store(false, Ordering::Relaxed);
    }
}
