//! Entering and leaving a cluster, and changing its members and leader.

use std::time::Duration;

use spanmq_port::{CaError, JoinToken};
use tokio::sync::watch;

use super::RaftNode;
use crate::member::{JoinError, Phase};
use crate::options::Announcement;
use crate::requests::{LeaderError, LeaderRequest};
use crate::types::NodeId;

/// Why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("{0}")]
    Refused(String),
    #[error("no leader with a quorum of voters could be reached; nothing was changed")]
    NoQuorum,
    #[error("the leader was lost before it answered; check the status and retry if needed")]
    Unknown,
    #[error("this node is stopping")]
    Stopping,
}

impl From<LeaderError> for MembershipError {
    fn from(error: LeaderError) -> Self {
        match error {
            LeaderError::NoLeader => Self::NoQuorum,
            LeaderError::Unknown => Self::Unknown,
            LeaderError::Refused(sentence) => Self::Refused(sentence),
            full @ LeaderError::DiskFull => Self::Refused(full.to_string()),
        }
    }
}

impl RaftNode {
    /// Watches the node's lifecycle phase.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.0.core.lifecycle.watch()
    }

    /// `cluster init`: bootstraps a new cluster on this node, which must be waiting with an empty
    /// data directory. With `alone`, it proceeds even if a seed (`--join`) does not respond.
    ///
    /// # Errors
    /// [`JoinError`] if this node or one of its seeds already belongs to a cluster.
    pub async fn init_cluster(&self, alone: bool) -> Result<(), JoinError> {
        let core = self.0.core.clone();
        self.enter_cluster(async move { core.joiner.init(alone).await }).await
    }

    /// `cluster join`: joins the cluster of `seeds`, on a node that waits without `--join`.
    ///
    /// # Errors
    /// [`JoinError`]; the node then returns to waiting.
    pub async fn join_cluster(
        &self,
        seeds: Vec<String>,
        token: Option<JoinToken>,
        timeout: Duration,
    ) -> Result<(), JoinError> {
        let core = self.0.core.clone();
        self.enter_cluster(async move {
            core.joiner.join_if_waiting(&seeds, token.as_ref(), timeout).await
        })
        .await
    }

    /// Runs a bootstrap or join, one at a time. It completes even if the caller gives up.
    async fn enter_cluster(
        &self,
        step: impl Future<Output = Result<(), JoinError>> + Send + 'static,
    ) -> Result<(), JoinError> {
        let core = self.0.core.clone();
        let done = self.0.handle.spawn(async move {
            let Some(_one) = core.reconfigurer.try_lock() else { return Err(JoinError::Busy) };
            step.await
        });
        done.await.unwrap_or_else(|_| Err(JoinError::Raft("this node is stopping".into())))
    }

    /// Creates a join token that is valid for `valid_for`, or indefinitely if that is `None`.
    ///
    /// # Errors
    /// [`CaError::NoCaKey`] when the operator's own certificates, or none, are in use.
    pub fn join_token(&self, valid_for: Option<Duration>) -> Result<JoinToken, CaError> {
        self.0.core.port.join_token(valid_for)
    }

    /// Changes the details that this node announces to the cluster, such as its listener addresses,
    /// and announces them again.
    pub fn announce(&self, change: impl FnOnce(&mut Announcement)) {
        let core = self.0.core.clone();
        core.announcer.update(change);
        self.0.handle.spawn(async move { core.announcer.announce().await });
    }

    /// Removes a member, dead or alive. Idempotent.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change(LeaderRequest::Remove { node }).await
    }

    /// Leaves the cluster. The node can then only be stopped, and its directory emptied.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn leave(&self) -> Result<(), MembershipError> {
        if self.is_leader() && self.status().members.iter().filter(|m| m.voter).count() > 1 {
            // Transfer leadership first. It is optional, but saves the others an election timeout.
            if let Err(error) = self.transfer_leader(None).await {
                tracing::info!(%error, "leaving without a leadership transfer");
            }
        }
        self.remove(self.id()).await?;
        self.0.core.lifecycle.removed();
        Ok(())
    }

    /// Transfers leadership to voter `to`; `None` picks the voter with the most complete log. Takes
    /// about one election timeout, during which nothing is committed.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn transfer_leader(&self, to: Option<NodeId>) -> Result<(), MembershipError> {
        self.change(LeaderRequest::Transfer { to }).await
    }

    async fn change(&self, request: LeaderRequest) -> Result<(), MembershipError> {
        let core = self.0.core.clone();
        let limit = core.options.propose_timeout * 2;
        let asked = self.0.handle.spawn(async move { core.client.ask(request, limit).await });
        asked.await.map_err(|_| MembershipError::Stopping)??;
        Ok(())
    }
}
