//! The proposal pipeline: proposals are batched here, written by the leader, and resolved once this
//! node has applied them.
//!
//! Batches whose leader is lost are proposed again. The state deduplicates them by batch number, so
//! each is applied once. `order` keeps their order.

mod batcher;
mod order;
mod pipeline;

use std::sync::Arc;

use spanmq_state::{Applied, Command};
use tokio::sync::{mpsc, oneshot};

use crate::codec;
use crate::consensus::Consensus;
use crate::identity::Identity;
use crate::requests::LeaderError;
use batcher::Weight;

pub(crate) use pipeline::Pipeline;

/// Why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader with a quorum was reachable. The proposal was not applied.
    #[error("no leader with a quorum of voters could be reached; nothing was changed")]
    NoQuorum,
    /// The outcome is unknown: the proposal may or may not be applied.
    #[error("the leader was lost before it answered; the change may or may not have been made")]
    Unknown,
    #[error("the proposal has {bytes} bytes, more than the {limit} that one entry may have")]
    TooLarge { bytes: usize, limit: usize },
    /// The leader's disk is full. The proposal was not applied; reads still work.
    #[error("the leader's disk is full; nothing was changed")]
    DiskFull,
    #[error("too many proposals are waiting for the leader; try again later")]
    Busy,
    /// The change is committed, but was not applied in time by this node, or by another member that
    /// the caller waits for.
    #[error("the change was made, but is not yet visible on all required nodes")]
    NotVisible,
    #[error("this node is stopping")]
    Stopping,
    #[error("this node belongs to no cluster yet")]
    NotAMember,
    /// A command needs a higher feature level than the cluster has, as during a rolling upgrade.
    /// The proposal was not applied.
    #[error(
        "this needs feature level {needed}, and the cluster has {level}: upgrade the members that are older"
    )]
    TooNew { needed: u32, level: u32 },
}

impl From<LeaderError> for ProposeError {
    fn from(error: LeaderError) -> Self {
        match error {
            LeaderError::NoLeader | LeaderError::Refused(_) => Self::NoQuorum,
            LeaderError::Unknown => Self::Unknown,
            LeaderError::DiskFull => Self::DiskFull,
        }
    }
}

/// One caller's commands.
struct Proposal {
    commands: Vec<Command>,
    reply: oneshot::Sender<Result<Applied, ProposeError>>,
    /// Set if the proposal may be deferred: a clone of [`Proposer::deferred`].
    deferred: Option<Arc<()>>,
}

impl Proposal {
    fn weight(&self) -> Weight {
        Weight { ops: self.commands.len(), bytes: codec::encoded_bytes(&self.commands) }
    }
}

/// The handle through which callers submit proposals to a [`Pipeline`].
pub(crate) struct Proposer {
    identity: Arc<Identity>,
    consensus: Arc<Consensus>,
    proposals: mpsc::Sender<Proposal>,
    /// Its clones count the deferred proposals that are not in a batch yet.
    deferred: Arc<()>,
}

impl Proposer {
    /// Waits until the deferred proposals, if there are any, are applied.
    pub(crate) async fn flush(&self) -> Result<(), ProposeError> {
        if Arc::strong_count(&self.deferred) > 1 {
            self.propose(Vec::new(), false).await?;
        }
        Ok(())
    }

    /// Queues `commands`, and waits until this node has applied them. Only a single node defers them:
    /// in a cluster, they could be overtaken by later writes through other members.
    pub(crate) async fn propose(
        &self,
        commands: Vec<Command>,
        may_defer: bool,
    ) -> Result<Applied, ProposeError> {
        if self.identity.cluster_id().is_none() {
            return Err(ProposeError::NotAMember);
        }
        debug_assert_eq!(
            commands.iter().find(|it| spanmq_state::backup::Coverage::of(it).is_none()),
            None,
            "decide in raft/state/src/backup.rs whether a backup holds this kind of data"
        );
        let needed = commands.iter().map(Command::level).max().unwrap_or(0);
        let level = if needed > 0 { self.consensus.state().cluster().features() } else { 0 };
        if needed > level {
            return Err(ProposeError::TooNew { needed, level });
        }
        let (reply, answer) = oneshot::channel();
        let deferred = (may_defer && self.consensus.is_alone()).then(|| self.deferred.clone());
        let proposal = Proposal { commands, reply, deferred };
        // Exempt the send from tokio's cooperative budget, because yielding here could queue
        // proposals out of call order.
        let sending = tokio::task::unconstrained(self.proposals.send(proposal));
        sending.await.map_err(|_| ProposeError::Stopping)?;
        answer.await.unwrap_or(Err(ProposeError::Stopping))
    }
}
