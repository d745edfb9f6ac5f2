//! Requests that only the leader can serve. `client` takes them from any node to the leader, and
//! `service` executes them there.

mod client;
mod service;

use serde::{Deserialize, Serialize};
use spanmq_membership::JoinRequest;
use spanmq_state::{Applied, Batch, Command};

use crate::types::NodeId;

pub(crate) use client::LeaderClient;
pub(crate) use service::LeaderService;

/// A request that only the leader can serve.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum LeaderRequest {
    Propose(Batch),
    /// Waits until all lease holders have applied `index`, but not for the member `without` if it has
    /// stopped renewing its lease.
    AwaitVisible {
        index: u64,
        without: Option<NodeId>,
    },
    ReadIndex,
    Admit(JoinRequest),
    Remove {
        node: NodeId,
    },
    Transfer {
        to: Option<NodeId>,
    },
    /// A member reports its current address to the leader. The sender may have been removed from
    /// the cluster by the time this arrives.
    Move(JoinRequest),
}

impl LeaderRequest {
    /// Whether the request is safe to retry when its outcome is unknown.
    fn is_retryable(&self) -> bool {
        match self {
            Self::Propose(batch) => matches!(batch.commands.first(), Some(Command::Numbered(_))),
            // Never retry a leadership transfer without a target: the new leader would transfer
            // leadership again, possibly back to this node.
            Self::Transfer { to: None } => false,
            _ => true,
        }
    }

    /// Whether the request may be resent to a new leader while the old leader has not responded.
    fn may_redirect(&self) -> bool {
        self.is_retryable()
            && !matches!(
                self,
                Self::Admit(_) | Self::Move(_) | Self::Remove { .. } | Self::Transfer { .. }
            )
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LeaderAnswer {
    Applied(Applied),
    Index(u64),
    Done,
}

/// Why a request to the leader failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaderError {
    #[error("no leader with a quorum of voters could be reached; nothing was changed")]
    NoLeader,
    #[error("the leader was lost before it answered; the change may or may not have been made")]
    Unknown,
    #[error("{0}")]
    Refused(String),
    #[error("the leader's disk is full; nothing was changed")]
    DiskFull,
}
