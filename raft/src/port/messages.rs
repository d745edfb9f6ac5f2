//! The Raft messages that carry less than openraft's types, and the bytes of all of them. A release of
//! openraft that changes those bytes changes the cluster protocol.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::types::{LogId, TypeConfig, Vote};

/// A candidate's request for a vote.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
}

impl From<Candidacy> for VoteRequest<TypeConfig> {
    fn from(request: Candidacy) -> Self {
        Self::new(request.vote, request.last_log_id)
    }
}

/// A member's answer to an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendAnswer {
    /// The member's log has all entries of the request, synced.
    Success,
    /// The member's log lacks the entry before those of the request.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendAnswer {
    /// The result of a request that follows the entry `before` and ends with `last`. `None` for a
    /// conflict at the start of the log, which is impossible.
    pub(crate) fn result(
        self,
        before: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::Conflict => Err(AppendError::Conflict { log_id: before?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::{AppendEntriesRequest, VoteResponse};

    use super::*;
    use crate::codec::encode;
    use crate::types::{blank_entry, log_id};

    #[test]
    fn raft_messages_keep_the_bytes_of_the_cluster_protocol() {
        let (vote, last_log_id) = (Vote::new(5, 2), Some(log_id(4, 3, 9)));
        assert_eq!(encode(&Candidacy { vote, last_log_id }), [1, 5, 2, 0, 1, 4, 3, 9]);
        let granted = VoteResponse::<TypeConfig>::new(vote, last_log_id, true);
        assert_eq!(encode(&granted), [1, 5, 2, 0, 1, 1, 4, 3, 9]);
        let append = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(5, 2),
            prev_log_id: last_log_id,
            entries: vec![blank_entry(5, 2, 10)],
            leader_commit: None,
        };
        assert_eq!(encode(&append), [1, 5, 2, 1, 1, 4, 3, 9, 1, 5, 2, 10, 0, 0]);
        assert_eq!(encode(&AppendAnswer::Success), [1, 0]);
        assert_eq!(encode(&AppendAnswer::Conflict), [1, 1]);
        assert_eq!(encode(&AppendAnswer::HigherVote(vote)), [1, 2, 5, 2, 0]);
    }
}
