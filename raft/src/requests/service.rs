//! Execution of requests on the leader.

use std::sync::Arc;

use spanmq_port::RequestError;
use spanmq_state::{Applied, Reply, command::ClusterReply};

use super::{LeaderAnswer, LeaderRequest};
use crate::consensus::Consensus;
use crate::leader::{Leadership, not_leader};
use crate::lease::Leases;
use crate::membership::Reconfigurer;

/// Passes each request to the part of the leader that executes it.
pub(crate) struct LeaderService {
    consensus: Arc<Consensus>,
    leadership: Arc<Leadership>,
    leases: Arc<Leases>,
    reconfigurer: Arc<Reconfigurer>,
}

impl LeaderService {
    pub(crate) fn new(
        consensus: &Arc<Consensus>,
        leadership: &Arc<Leadership>,
        leases: &Arc<Leases>,
        reconfigurer: &Arc<Reconfigurer>,
    ) -> Self {
        Self {
            consensus: consensus.clone(),
            leadership: leadership.clone(),
            leases: leases.clone(),
            reconfigurer: reconfigurer.clone(),
        }
    }

    /// Executes a request, or refuses it if this node does not lead.
    pub(crate) async fn answer(
        &self,
        request: LeaderRequest,
    ) -> Result<LeaderAnswer, RequestError> {
        let is_answered = match request {
            LeaderRequest::Propose(_) | LeaderRequest::ReadIndex => self.leadership.takes_changes(),
            _ => self.consensus.is_leader(),
        };
        if !is_answered {
            return Err(not_leader());
        }
        match request {
            LeaderRequest::Propose(batch) => {
                let applied = self.leadership.write(batch).await?;
                self.report_old_member(&applied);
                return Ok(LeaderAnswer::Applied(applied));
            }
            LeaderRequest::ReadIndex => {
                return self.leadership.read_index().await.map(LeaderAnswer::Index);
            }
            LeaderRequest::AwaitVisible { index, without } => {
                self.leases.await_visible(index, without).await.map_err(|_| not_leader())?
            }
            LeaderRequest::Admit(request) => self.reconfigurer.admit(request).await?,
            LeaderRequest::Move(request) => self.reconfigurer.change_address(request).await?,
            LeaderRequest::Remove { node } => self.reconfigurer.remove(node).await?,
            LeaderRequest::Transfer { to } => self.leadership.transfer(to).await?,
        }
        Ok(LeaderAnswer::Done)
    }

    /// Logs why a member is about to exit, if `applied` rejects its announcement as too old.
    fn report_old_member(&self, applied: &Applied) {
        if let Some(Reply::Cluster(ClusterReply::MemberTooOld { id, features })) =
            applied.replies.first()
        {
            let node = self.consensus.members().remove(id).unwrap_or_default().name;
            tracing::warn!(
                %node,
                feature_level = features,
                needed = self.consensus.level(),
                "a member is too old for this cluster; upgrade it, or run `spanmq cluster remove NODE`"
            );
        }
    }
}
