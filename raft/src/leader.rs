//! Requests that only the leader can serve, and their forwarding from any node to the leader.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use spanmq_membership::{Goal, JoinRequest, MembershipRefusal};
use spanmq_port::{NodeId as PortNodeId, RequestError};
use spanmq_state::{Applied, Batch, Command};
use tokio::time::Instant;

use crate::blocking::fail_point;
use crate::core::Core;
use crate::leader_log::{not_leader, read_index, refused, write};
use crate::reconfigure::reconfigure;
use crate::types::{Metrics, NodeId};
use crate::{address_change, codec, kinds, lease_tasks};

/// Pause before a request to the leader is retried, to let a connection attempt or an election
/// finish.
const PAUSE: Duration = Duration::from_millis(25);
/// How often a leadership transfer asks the target to start an election before it gives up.
const TRANSFER_ATTEMPTS: usize = 3;
/// Time allowed for in-flight entries to complete after the leader stops accepting writes.
const SETTLE: Duration = Duration::from_millis(100);

/// A request that only the leader can serve.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum LeaderRequest {
    Propose(Batch),
    AwaitVisible {
        index: u64,
    },
    ReadIndex,
    Admit(JoinRequest),
    Remove {
        node: NodeId,
    },
    Transfer {
        to: Option<NodeId>,
    },
    /// Like `AwaitVisible`, but skips member `without` if it is silent. Requires feature level
    /// [`WITHOUT_LEVEL`].
    AwaitVisibleWithout {
        index: u64,
        without: NodeId,
    },
    /// A member reports its address. The member may have been removed by the time this arrives.
    Move(JoinRequest),
}

/// The feature level that introduces [`LeaderRequest::AwaitVisibleWithout`].
const WITHOUT_LEVEL: u32 = 2;

impl LeaderRequest {
    /// Builds the request to wait until `index` is visible. If the cluster's feature level is too
    /// low for `without`, the request waits for all members.
    pub(crate) fn visible(core: &Core, index: u64, without: Option<NodeId>) -> Self {
        match without.filter(|_| core.level() >= WITHOUT_LEVEL) {
            Some(without) => Self::AwaitVisibleWithout { index, without },
            None => Self::AwaitVisible { index },
        }
    }

    /// Whether the request is safe to retry when its outcome is unknown.
    fn is_retryable(&self) -> bool {
        match self {
            Self::Propose(batch) => matches!(batch.commands.first(), Some(Command::Numbered(_))),
            // On a retry the new leader would transfer leadership again, possibly back to this
            // node.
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

/// Sends `request` to the current leader, local or remote, and retries until it is answered or
/// `limit` has passed.
pub(crate) async fn ask(
    core: &Arc<Core>,
    mut request: LeaderRequest,
    limit: Duration,
) -> Result<LeaderAnswer, LeaderError> {
    let deadline = Instant::now() + limit;
    let mut maybe_executed = false;
    loop {
        // Refresh `awaited`, because an earlier batch may have been abandoned in the meantime.
        let awaited = core.awaited.load(Ordering::Relaxed);
        if let LeaderRequest::Propose(batch) = &mut request
            && matches!(batch.commands.first(), Some(Command::Numbered(of)) if of.awaited < awaited)
            && let Some(Command::Numbered(of)) = Arc::make_mut(&mut batch.commands).first_mut()
        {
            of.awaited = awaited;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(if maybe_executed { LeaderError::Unknown } else { LeaderError::NoLeader });
        }
        let leader = core.leader();
        let answered = match leader {
            Some(leader) if leader == core.me => {
                let answer = tokio::time::timeout(left, answer(core, request.clone())).await;
                answer.unwrap_or(Err(RequestError::Deadline))
            }
            Some(leader) if request.may_redirect() => tokio::select! {
                answer = ask_remote(core, leader, &request, left) => answer,
                // Stop waiting on a leader change: a paused or partitioned leader would hold the
                // request until the timeout.
                () = core.led_by_another(leader) => Err(RequestError::Disconnected),
            },
            Some(leader) => ask_remote(core, leader, &request, left).await,
            None => Err(RequestError::NotConnected { reason: "there is no leader".into() }),
        };
        match answered {
            Ok(answer) => return Ok(answer),
            Err(RequestError::Failed { code: kinds::REFUSED, message }) => {
                return Err(LeaderError::Refused(message));
            }
            Err(RequestError::Failed { code: kinds::DISK_FULL, .. }) => {
                return Err(if maybe_executed {
                    LeaderError::Unknown
                } else {
                    LeaderError::DiskFull
                });
            }
            Err(error) if is_outcome_unknown(&error) => {
                if !request.is_retryable() {
                    return Err(LeaderError::Unknown);
                }
                maybe_executed = true;
            }
            Err(error) => tracing::debug!(?leader, %error, "asking the leader again"),
        }
        let wait = PAUSE.min(deadline.saturating_duration_since(Instant::now()));
        tokio::time::sleep(wait).await;
        if let Some(applied) = applied_already(core, &request) {
            return Ok(LeaderAnswer::Applied(applied));
        }
    }
}

/// Looks up the replies to an already applied batch in the local state. This is the only way to get
/// replies that exceed the frame size, such as the subscriptions of many sessions that resume at
/// once.
fn applied_already(core: &Core, request: &LeaderRequest) -> Option<Applied> {
    let LeaderRequest::Propose(batch) = request else { return None };
    let state = core.replica.read();
    Some(Applied { index: state.applied(), replies: state.replies_to(batch)? })
}

/// Whether the request may have been executed despite this error.
fn is_outcome_unknown(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Deadline
            | RequestError::Disconnected
            | RequestError::HandlerPanicked
            | RequestError::Failed {
                code: kinds::UNSPECIFIED | kinds::UNKNOWN_OUTCOME | kinds::STOPPING,
                ..
            }
    )
}

async fn ask_remote(
    core: &Core,
    leader: NodeId,
    request: &LeaderRequest,
    limit: Duration,
) -> Result<LeaderAnswer, RequestError> {
    let peer = core.pool.get(PortNodeId(leader)).ok_or_else(|| RequestError::NotConnected {
        reason: "the leader is not among the peers yet".into(),
    })?;
    let ask =
        |request: &LeaderRequest| peer.query(kinds::LEADER, codec::encode(request).into(), limit);
    let answer = match (ask(request).await, request) {
        // An older leader does not know `Move`, and handles address changes through `Admit`.
        (Err(RequestError::Failed { code: kinds::BAD_BODY, .. }), LeaderRequest::Move(moved)) => {
            ask(&LeaderRequest::Admit(moved.clone())).await?
        }
        (answer, _) => answer?,
    };
    codec::decode(&answer).map_err(|_| RequestError::Disconnected)
}

/// Executes a request on the leader.
pub(crate) async fn answer(
    core: &Arc<Core>,
    request: LeaderRequest,
) -> Result<LeaderAnswer, RequestError> {
    let is_answered = match request {
        LeaderRequest::Propose(_) | LeaderRequest::ReadIndex => core.takes_changes(),
        _ => core.is_leader(),
    };
    if !is_answered {
        return Err(not_leader());
    }
    match request {
        LeaderRequest::Propose(batch) => write(core, batch).await.map(LeaderAnswer::Applied),
        LeaderRequest::AwaitVisible { index } => {
            lease_tasks::await_visible(core, index, None).await.map_err(|_| not_leader())?;
            Ok(LeaderAnswer::Done)
        }
        LeaderRequest::AwaitVisibleWithout { index, without } => {
            let visible = lease_tasks::await_visible(core, index, Some(without)).await;
            visible.map(|()| LeaderAnswer::Done).map_err(|_| not_leader())
        }
        LeaderRequest::ReadIndex => read_index(core).await.map(LeaderAnswer::Index),
        LeaderRequest::Admit(request) => {
            let goal = Goal::Member { node: request.node, info: request.info.clone() };
            admit(core, request, goal).await
        }
        LeaderRequest::Move(request) => {
            let goal = Goal::Moved { node: request.node, info: request.info.clone() };
            admit(core, request, goal).await
        }
        LeaderRequest::Remove { node } => remove(core, node).await,
        LeaderRequest::Transfer { to } => transfer(core, to).await,
    }
}

async fn admit(
    core: &Core,
    request: JoinRequest,
    goal: Goal,
) -> Result<LeaderAnswer, RequestError> {
    let (left, former_holder) = tokio::join!(
        address_change::check_vacated(core, &request),
        address_change::former_holder(core, &request)
    );
    left.map_err(|refusal| refused(&refusal))?;
    let _one = core.changing.lock().await;
    read_index(core).await?;
    let mut members = core.members();
    if let Some(holder) = former_holder.and_then(|id| members.get_mut(&id)) {
        holder.addr.clear();
    }
    let admission =
        spanmq_membership::admit(&members, &request).map_err(|refusal| refused(&refusal))?;
    tracing::info!(node = request.node, name = %request.info.name, ?admission, "a node asks to be a member");
    if request.node != core.me {
        core.await_routes().await;
    }
    fail_point("join::asked").await;
    reconfigure(core, &goal).await?;
    fail_point("join::added").await;
    Ok(LeaderAnswer::Done)
}

/// Removes `node` from the membership. Idempotent, so it can be retried after a lost response.
async fn remove(core: &Core, node: NodeId) -> Result<LeaderAnswer, RequestError> {
    let _one = core.changing.lock().await;
    read_index(core).await?;
    tracing::info!(node, "removing a member");
    reconfigure(core, &Goal::Gone(node)).await?;
    Ok(LeaderAnswer::Done)
}

/// Transfers leadership to another voter: stops the heartbeats, and asks the target to start an
/// election once the followers' leader lease has expired.
async fn transfer(core: &Core, to: Option<NodeId>) -> Result<LeaderAnswer, RequestError> {
    let target = {
        let metrics = core.metrics.borrow();
        let matched = metrics.replication.clone().unwrap_or_default();
        let mut voters: Vec<NodeId> =
            metrics.membership_config.voter_ids().filter(|id| *id != core.me).collect();
        voters.sort_by_key(|id| std::cmp::Reverse(matched.get(id).copied().flatten()));
        voters.into_iter().find(|id| to.is_none_or(|to| to == *id))
    };
    let target = target.ok_or_else(|| {
        let wanted = to.map_or("another voter".to_owned(), |to| format!("voter {to}"));
        refused(&MembershipRefusal::NoSuchMember { wanted })
    })?;
    let _guard = TransferGuard::begin(core)?;
    match trigger_election(core, target).await {
        true => Ok(LeaderAnswer::Done),
        false => Err(RequestError::Deadline),
    }
}

/// Guard for a leadership transfer: until it is dropped, the leader sends no heartbeats and accepts
/// no writes. Dropping restores both even if the transfer is cancelled; otherwise the node could
/// never lead again.
struct TransferGuard<'a>(&'a Core);

impl<'a> TransferGuard<'a> {
    fn begin(core: &'a Core) -> Result<Self, RequestError> {
        if core.transferring.swap(true, Ordering::Relaxed) {
            return Err(refused(&MembershipRefusal::TransferInProgress));
        }
        core.raft.runtime_config().heartbeat(false);
        Ok(Self(core))
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.0.raft.runtime_config().heartbeat(true);
        self.0.transferring.store(false, Ordering::Relaxed);
    }
}

/// Asks `target` to start an election once the followers' leader lease has expired, and returns
/// whether another node became leader. In-flight entries renew that lease, so the first attempt may
/// be too early.
async fn trigger_election(core: &Core, target: NodeId) -> bool {
    let leader_lease = Duration::from_millis(core.raft.config().election_timeout_max);
    for _ in 0..TRANSFER_ATTEMPTS {
        tokio::time::sleep(SETTLE + leader_lease).await;
        if let Some(peer) = core.pool.get(PortNodeId(target)) {
            let asked = peer.query(kinds::ELECT, bytes::Bytes::new(), leader_lease).await;
            tracing::info!(target, ?asked, "transferring the leadership");
        }
        let other = |now: &Metrics| now.current_leader.is_some_and(|leader| leader != core.me);
        if core.metrics_until(leader_lease, other).await {
            return true;
        }
    }
    false
}
