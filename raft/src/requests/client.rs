//! Forwarding of requests to the leader, with retries across elections.

use std::{sync::Arc, time::Duration};

use spanmq_port::RequestError;
use spanmq_state::{Applied, Batch, Command};
use tokio::time::Instant;

use super::{LeaderAnswer, LeaderError, LeaderRequest, LeaderService};
use crate::consensus::Consensus;
use crate::options::RaftOptions;
use crate::port::ClusterPort;
use crate::types::NodeId;
use crate::{codec, kinds};

/// Pause before a request to the leader is retried, to let a connection attempt or an election
/// finish.
const PAUSE: Duration = Duration::from_millis(25);

/// Takes requests to whichever node leads, including this one.
pub(crate) struct LeaderClient {
    options: Arc<RaftOptions>,
    consensus: Arc<Consensus>,
    port: Arc<ClusterPort>,
    service: Arc<LeaderService>,
}

impl LeaderClient {
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        consensus: &Arc<Consensus>,
        port: &Arc<ClusterPort>,
        service: &Arc<LeaderService>,
    ) -> Self {
        Self {
            options: options.clone(),
            consensus: consensus.clone(),
            port: port.clone(),
            service: service.clone(),
        }
    }

    /// Proposes one command in a batch of its own, bypassing this node's proposal pipeline.
    pub(crate) async fn propose(&self, command: Command) -> Result<LeaderAnswer, LeaderError> {
        self.ask(LeaderRequest::Propose(Batch::from(command)), self.options.propose_timeout).await
    }

    /// Sends `request` to the current leader, local or remote, and retries until it is answered or
    /// `limit` has passed.
    pub(crate) async fn ask(
        &self,
        request: LeaderRequest,
        limit: Duration,
    ) -> Result<LeaderAnswer, LeaderError> {
        self.ask_refreshing(request, limit, |_| ()).await
    }

    /// Like [`Self::ask`], but calls `refresh` on the request before each attempt.
    pub(crate) async fn ask_refreshing(
        &self,
        mut request: LeaderRequest,
        limit: Duration,
        refresh: impl Fn(&mut LeaderRequest),
    ) -> Result<LeaderAnswer, LeaderError> {
        let deadline = Instant::now() + limit;
        let mut maybe_executed = false;
        loop {
            refresh(&mut request);
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(if maybe_executed {
                    LeaderError::Unknown
                } else {
                    LeaderError::NoLeader
                });
            }
            let leader = self.consensus.leader();
            let answered = match leader {
                Some(leader) if leader == self.consensus.me() => {
                    let answer =
                        tokio::time::timeout(left, self.service.answer(request.clone())).await;
                    answer.unwrap_or(Err(RequestError::Deadline))
                }
                Some(leader) if request.may_redirect() => tokio::select! {
                    answer = self.ask_remote(leader, &request, left) => answer,
                    // Stop waiting on a leader change: a paused or partitioned leader would hold
                    // the request until the timeout.
                    () = self.consensus.led_by_another(Some(leader)) => Err(RequestError::Disconnected),
                },
                Some(leader) => self.ask_remote(leader, &request, left).await,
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
            if let Some(applied) = self.applied_already(&request) {
                return Ok(LeaderAnswer::Applied(applied));
            }
        }
    }

    /// Looks up the replies to an already applied batch in the local state. This is the only way to
    /// get replies that exceed the frame size, such as the subscriptions of many sessions that
    /// resume at once.
    fn applied_already(&self, request: &LeaderRequest) -> Option<Applied> {
        let LeaderRequest::Propose(batch) = request else { return None };
        let state = self.consensus.state();
        Some(Applied { index: state.applied(), replies: state.replies_to(batch)? })
    }

    async fn ask_remote(
        &self,
        leader: NodeId,
        request: &LeaderRequest,
        limit: Duration,
    ) -> Result<LeaderAnswer, RequestError> {
        let peer = self.port.peer(leader).ok_or_else(|| RequestError::NotConnected {
            reason: "the leader is not among the peers yet".into(),
        })?;
        let answer = peer.query(kinds::LEADER, codec::encode(request).into(), limit).await?;
        codec::decode(&answer).map_err(|_| RequestError::Disconnected)
    }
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
