//! What only the leader does with the log: write batches, find the index for a linearizable read,
//! raise the feature level, and transfer the leadership.

mod group_commit;
mod levels;
mod sequencer;
mod slow_writes;
mod transfer;
mod write_queue;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use openraft::{ReadPolicy, errors::RaftError};
use spanmq_membership::MembershipRefusal;
use spanmq_port::RequestError;
use spanmq_state::{Applied, Batch, Command};

use crate::consensus::Consensus;
use crate::kinds;
use crate::options::RaftOptions;
use crate::port::ClusterPort;
use sequencer::Sequencer;
use write_queue::WriteQueue;

pub(crate) use write_queue::Written;

/// The write side of the log, in use while this node leads.
pub(crate) struct Leadership {
    options: Arc<RaftOptions>,
    consensus: Arc<Consensus>,
    port: Arc<ClusterPort>,
    /// Makes each member's batches of commands enter the log in the order in which it proposed
    /// them.
    sequencer: Sequencer,
    /// Batches waiting to be appended to the log.
    write_queue: WriteQueue,
    /// Set during a leadership transfer. No entries are appended meanwhile, because they would
    /// reset the followers' election timers.
    transferring: AtomicBool,
}

impl Leadership {
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        consensus: &Arc<Consensus>,
        port: &Arc<ClusterPort>,
    ) -> Self {
        Self {
            options: options.clone(),
            consensus: consensus.clone(),
            port: port.clone(),
            sequencer: Sequencer::default(),
            write_queue: WriteQueue::new(),
            transferring: AtomicBool::new(false),
        }
    }

    /// Whether this node accepts writes: it is the leader and is not transferring leadership.
    pub(crate) fn takes_changes(&self) -> bool {
        self.consensus.is_leader() && !self.transferring.load(Ordering::Relaxed)
    }

    /// Queues a batch for the local log, after all batches queued earlier.
    pub(crate) fn enqueue(&self, batch: Batch) -> Written {
        let shares = matches!(batch.commands.first(), Some(Command::Numbered(_)));
        self.write_queue.write(batch, shares)
    }

    /// Proposes one entry and waits until it is applied here.
    pub(crate) async fn write(&self, batch: Batch) -> Result<Applied, RequestError> {
        let term = self.consensus.metrics().current_term;
        let of = match batch.commands.first() {
            Some(Command::Numbered(of)) => Some(*of),
            _ => None,
        };
        if let Some(of) = &of {
            let applied = || self.consensus.state().last_proposed(of.node);
            if !self.sequencer.wait(term, of, applied).await || !self.takes_changes() {
                return Err(not_leader());
            }
        }
        // Refuse the batch if the disk is full, because appending it would block the caller (P11).
        let written = (!self.consensus.log().disk_full()).then(|| self.enqueue(batch));
        // Mark the batch as done even if it was refused: it is not retried, and the member's later
        // batches must not wait for it.
        if let Some(of) = &of {
            self.sequencer.mark_done(term, of);
        }
        let Some(written) = written else {
            return Err(RequestError::failed(kinds::DISK_FULL, "the leader's disk is full"));
        };
        match written.await {
            Ok(written) => {
                written.map_err(|error| RequestError::failed(kinds::UNKNOWN_OUTCOME, error))
            }
            Err(_) => Err(stopping("Raft has stopped")),
        }
    }

    /// Confirms leadership with a quorum, and returns the index that must be applied for a
    /// linearizable read. Also called before each membership change: Raft uses a new membership as
    /// soon as it is in the local log, so a partitioned leader must not append one (J7).
    pub(crate) async fn read_index(&self) -> Result<u64, RequestError> {
        // openraft would wait for members that are not connected, until the caller's time is up and
        // it can no longer tell that nothing was changed.
        if !self.reaches_quorum() {
            return Err(not_leader());
        }
        // The timeout is needed because openraft does not respond while its log is blocked on the
        // disk.
        let asked = self.consensus.raft().get_read_log_id(ReadPolicy::ReadIndex);
        match tokio::time::timeout(self.options.propose_timeout, asked).await {
            Ok(Ok((read, _))) => Ok(read.log_id().index),
            Ok(Err(RaftError::Fatal(error))) => Err(stopping(error)),
            Ok(Err(RaftError::APIError(_))) | Err(_) => Err(not_leader()),
        }
    }

    fn reaches_quorum(&self) -> bool {
        let members = self.consensus.metrics().membership_config.clone();
        members.membership().get_joint_config().iter().all(|voters| {
            voters.iter().filter(|it| self.port.is_reachable(**it)).count() * 2 > voters.len()
        })
    }
}

pub(crate) fn not_leader() -> RequestError {
    RequestError::failed(kinds::NOT_LEADER, "this node is not the leader")
}

pub(crate) fn stopping(error: impl std::fmt::Display) -> RequestError {
    RequestError::failed(kinds::STOPPING, error.to_string())
}

pub(crate) fn refused(refusal: &MembershipRefusal) -> RequestError {
    RequestError::failed(kinds::REFUSED, refusal.to_string())
}
