//! Refuses a joining node that is too old. The seed does this instead of the leader, because only
//! the seed sees the node's handshake.

use spanmq_membership::check_level;
use spanmq_port::{PeerId, RequestError};

use super::Server;
use crate::kinds;
use crate::leader::refused;
use crate::requests::{LeaderAnswer, LeaderRequest};

impl Server {
    /// Refuses `from` permanently if it is too old, and temporarily if that cannot be decided yet.
    pub(super) async fn check_level_of(&self, from: &PeerId) -> Result<(), RequestError> {
        let level = from.feature_level;
        let own = &self.options.announcement;
        if level >= own.features {
            return Ok(());
        }
        let lowest = self.lowest_level().await.ok_or_else(|| {
            let reason = "the feature level of the cluster is unknown: it is new, or has no quorum";
            RequestError::failed(kinds::NOT_LEADER, reason)
        })?;
        check_level(&from.node_name, level, lowest, &own.version).map_err(|refusal| {
            tracing::warn!(reason = %refusal, "refused a node that asked to join");
            refused(&refusal)
        })
    }

    /// The lowest feature level of the members, from a linearizable read. `None` without a quorum,
    /// and before the first member has announced its level.
    async fn lowest_level(&self) -> Option<u32> {
        let limit = self.options.propose_timeout;
        let answer = self.client.ask(LeaderRequest::ReadIndex, limit).await;
        let Ok(LeaderAnswer::Index(index)) = answer else { return None };
        if tokio::time::timeout(limit, self.consensus.applied(index)).await != Ok(true) {
            return None;
        }
        self.consensus.state().cluster().members().map(|member| member.features).min()
    }
}
