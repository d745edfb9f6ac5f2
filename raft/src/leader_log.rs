//! The leader's two operations on its log: write a batch, and find the index for a linearizable read.

use openraft::error::RaftError;
use spanmq_membership::MembershipRefusal;
use spanmq_port::RequestError;
use spanmq_state::{Applied, Batch, Command};

use crate::core::Core;
use crate::kinds;

pub(crate) fn not_leader() -> RequestError {
    RequestError::failed(kinds::NOT_LEADER, "this node is not the leader")
}

pub(crate) fn stopping(error: impl std::fmt::Display) -> RequestError {
    RequestError::failed(kinds::STOPPING, error.to_string())
}

pub(crate) fn refused(refusal: &MembershipRefusal) -> RequestError {
    RequestError::failed(kinds::REFUSED, refusal.to_string())
}

/// Proposes one entry and waits until it is applied here.
pub(crate) async fn write(core: &Core, batch: Batch) -> Result<Applied, RequestError> {
    let term = core.metrics.borrow().current_term;
    let of = match batch.commands.first() {
        Some(Command::Numbered(of)) => Some(*of),
        _ => None,
    };
    if let Some(of) = &of {
        let applied = || core.replica.read().last_proposed(of.node);
        if !core.sequencer.wait(term, of, applied).await || !core.takes_changes() {
            return Err(not_leader());
        }
    }
    // On a full disk, refuse the batch: its entry and its caller could only block (P11).
    let written = (!core.log.disk_full()).then(|| core.write(batch));
    // Record refused batches too: they are not retried, and later batches must not wait for them.
    if let Some(of) = &of {
        core.sequencer.mark_done(term, of);
    }
    let Some(written) = written else {
        return Err(RequestError::failed(kinds::DISK_FULL, "the leader's disk is full"));
    };
    match written.await {
        Ok(written) => written.map_err(|error| RequestError::failed(kinds::UNKNOWN_OUTCOME, error)),
        Err(_) => Err(stopping("Raft has stopped")),
    }
}

/// Confirms leadership with a quorum, and returns the index that must be applied for a linearizable
/// read. Also called before each membership change: Raft uses a new membership as soon as it is in
/// the local log, so a partitioned leader must not append one (J7).
pub(crate) async fn read_index(core: &Core) -> Result<u64, RequestError> {
    // The timeout is needed because openraft does not respond while its log is blocked on the disk.
    let asked = tokio::time::timeout(core.options.propose_timeout, core.raft.get_read_log_id());
    match asked.await {
        Ok(Ok((index, _))) => Ok(index.map_or(0, |id| id.index)),
        Ok(Err(RaftError::Fatal(error))) => Err(stopping(error)),
        Ok(Err(RaftError::APIError(_))) | Err(_) => Err(not_leader()),
    }
}
