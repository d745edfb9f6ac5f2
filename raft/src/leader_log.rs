//! The leader's two operations on its log: write a batch, and find the index for a linearizable read.

use openraft::error::RaftError;
use spanmq_membership::MembershipRefusal;
use spanmq_port::RequestError;
use spanmq_state::{Applied, Batch, Command};

use crate::core::Core;
use crate::kinds;

pub(crate) fn not_leader() -> RequestError {
    RequestError::failed(kinds::NOT_LEADER, "this node does not lead")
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
    // Another entry could only wait, with its caller (P11).
    let written = (!core.log.disk_full()).then(|| core.write(batch));
    // Also of what is refused, as it does not come again.
    if let Some(of) = &of {
        core.sequencer.over(term, of);
    }
    let Some(written) = written else {
        return Err(RequestError::failed(kinds::DISK_FULL, "the leader's disk is full"));
    };
    match written.await {
        Ok(written) => written.map_err(|error| RequestError::failed(kinds::UNKNOWN_OUTCOME, error)),
        Err(_) => Err(stopping("Raft has ended")),
    }
}

/// Asks a quorum whether we still lead; up to here the log has to be applied for a fresh read. Also
/// before each change of the membership: Raft works at once with one that is in its own log only, and a
/// leader that is cut off must not take such a one (J7).
pub(crate) async fn read_index(core: &Core) -> Result<u64, RequestError> {
    // openraft says nothing while its log waits for the disk.
    let asked = tokio::time::timeout(core.options.propose_timeout, core.raft.get_read_log_id());
    match asked.await {
        Ok(Ok((index, _))) => Ok(index.map_or(0, |id| id.index)),
        Ok(Err(RaftError::Fatal(error))) => Err(stopping(error)),
        Ok(Err(RaftError::APIError(_))) | Err(_) => Err(not_leader()),
    }
}
