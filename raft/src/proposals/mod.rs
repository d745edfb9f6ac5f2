//! The proposal pipeline: proposals are batched here, written by the leader, and resolved once this
//! node has applied them.
//!
//! Batches whose leader is lost are proposed again. The state deduplicates them by batch number, so
//! each is applied once. `order` keeps their order.

mod batcher;
mod gather;
mod order;
mod pipeline;

use std::sync::Arc;
use std::time::Duration;

use spanmq_state::{Applied, Command};
use tokio::sync::{mpsc, oneshot};

use crate::codec;
use crate::consensus::Consensus;
use crate::identity::Identity;
use crate::options::RaftOptions;
use crate::requests::LeaderError;
use batcher::Weight;

pub(crate) use pipeline::Pipeline;

/// How long a member of a cluster waits for a flush, which cannot succeed without a quorum.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// Set if the proposal may be deferred: for how long, and a clone of [`Proposer::deferred`].
    deferred: Option<(Duration, Arc<()>)>,
}

impl Proposal {
    fn weight(&self) -> Weight {
        Weight { ops: self.commands.len(), bytes: codec::encoded_bytes(&self.commands) }
    }
}

fn is_retained(command: &Command) -> bool {
    matches!(command, Command::Retained(_))
}

/// The handle through which callers submit proposals to a [`Pipeline`].
pub(crate) struct Proposer {
    options: Arc<RaftOptions>,
    identity: Arc<Identity>,
    consensus: Arc<Consensus>,
    proposals: mpsc::Sender<Proposal>,
    /// Its clones count the deferred proposals and retained writes that have no result yet.
    deferred: Arc<()>,
}

impl Proposer {
    pub(crate) fn has_deferred(&self) -> bool {
        Arc::strong_count(&self.deferred) > 1
    }

    /// Waits until the deferred proposals, if there are any, have their results, but in a cluster at
    /// most for [`FLUSH_TIMEOUT`]. Returns the next index to apply. Must run on the Raft runtime.
    pub(crate) async fn flush(&self) -> u64 {
        if self.has_deferred() {
            // Ignore the result: their own proposers get it.
            let flushed = self.propose(Vec::new(), false);
            match self.consensus.is_alone() {
                true => _ = flushed.await,
                false => _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await,
            }
        }
        self.consensus.replica().next_index()
    }

    /// How long commands that nobody waits for may be deferred. In a cluster, later retained writes
    /// through other members can overtake them, so they are marked as gathered, or do not wait.
    fn deferral(&self, commands: &mut [Command]) -> Option<Duration> {
        if self.consensus.is_alone() || !commands.iter().any(is_retained) {
            return Some(self.options.batch.defer);
        }
        let state = self.consensus.state();
        let is_gathered = gather::mark(commands, |topic| state.retained().stamp(topic));
        is_gathered.then_some(self.options.batch.defer_retained)
    }

    /// Queues `commands`, and waits until this node has applied them.
    pub(crate) async fn propose(
        &self,
        mut commands: Vec<Command>,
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
        let (reply, answer) = oneshot::channel();
        // A flush waits for retained writes too, so that its caller reads all that were routed before it.
        let _flushed = commands.iter().any(is_retained).then(|| self.deferred.clone());
        let deferral = if may_defer { self.deferral(&mut commands) } else { None };
        let deferred = deferral.map(|it| (it, self.deferred.clone()));
        let proposal = Proposal { commands, reply, deferred };
        // Exempt the send from tokio's cooperative budget, because yielding here could queue
        // proposals out of call order.
        let sending = tokio::task::unconstrained(self.proposals.send(proposal));
        sending.await.map_err(|_| ProposeError::Stopping)?;
        answer.await.unwrap_or(Err(ProposeError::Stopping))
    }
}
