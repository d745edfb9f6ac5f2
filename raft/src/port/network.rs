//! How openraft reaches the other members: requests on the port's raft connections, snapshots on
//! the query connections, where they do not delay a heartbeat.
//!
//! A voter that receives no heartbeat starts an election, and then rejects the entry that was in
//! transit in the old term. So while one is crossing a slow network, heartbeats use the other
//! connection.

use std::{
    collections::BTreeSet,
    future::Future,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest,
        VoteResponse,
    },
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use spanmq_port::{NodeId as PortNodeId, Peer, PeerPool, RequestError};
use tokio::sync::Notify;

use super::{AppendAnswer, Candidacy, pace::Pace, snapshots};
use crate::{
    codec,
    consensus::Silence,
    kinds,
    types::{LogId, NodeId, NodeInfo, Snapshot, SnapshotFile, TypeConfig, Vote},
    voting::{Report, Voting},
};

/// Pause before a peer that is not connected is tried again; the port dials meanwhile.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);
/// Pause before a snapshot is sent again to a member that could not store it.
const REFUSAL_PAUSE: Duration = Duration::from_secs(3);
/// A member that takes this long to store an append is reported in the log.
const SLOW_STORE: Duration = Duration::from_secs(1);

type RpcError = RPCError<TypeConfig>;

/// Creates a [`Network`] client for each member that openraft sends to.
#[derive(Clone)]
pub(crate) struct Networks {
    pub(super) pool: PeerPool,
    pub(super) voting: Arc<Voting>,
    pub(super) silence: Silence,
    pub(super) slow_voter: Arc<Notify>,
    pub(super) without_room: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Pause between two heartbeats.
    pub(super) heartbeat: Duration,
}

impl RaftNetworkFactory<TypeConfig> for Networks {
    type Network = Network;

    async fn new_client(&mut self, target: NodeId, node: &NodeInfo) -> Network {
        self.pool.add(PortNodeId(target), &node.name, &node.addr);
        Network {
            pool: self.pool.clone(),
            voting: self.voting.clone(),
            silence: self.silence.clone(),
            slow_voter: self.slow_voter.clone(),
            without_room: self.without_room.clone(),
            was_refused: false,
            was_slow: false,
            target,
            heartbeat: self.heartbeat,
            pace: Pace::new(),
        }
    }
}

/// The openraft client for RPCs to one member.
pub(crate) struct Network {
    pool: PeerPool,
    voting: Arc<Voting>,
    silence: Silence,
    slow_voter: Arc<Notify>,
    without_room: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Whether the member has refused a snapshot from this client.
    was_refused: bool,
    /// Whether this client has logged that the member stores slowly.
    was_slow: bool,
    target: NodeId,
    heartbeat: Duration,
    pace: Pace,
}

/// openraft keeps a snapshot's client until the member has it, or this node no longer leads.
impl Drop for Network {
    fn drop(&mut self) {
        if self.was_refused {
            self.without_room.lock().remove(&self.target);
        }
    }
}

impl Network {
    async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: u16,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, RpcError> {
        let answer = self.send(kind, request, timeout).await.map_err(rpc_error)?;
        decode(&answer)
    }

    async fn send<Q: Serialize>(
        &self,
        kind: u16,
        request: &Q,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        // Look up the peer for each request, because its entry in the connection pool is replaced
        // when its address changes.
        let Some(peer) = self.pool.get(PortNodeId(self.target)) else {
            let reason = "the node is not among the peers".to_owned();
            return Err(RequestError::NotConnected { reason });
        };
        peer.raft(kind, codec::encode(request).into(), timeout).await
    }

    async fn append(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let answer: AppendAnswer = self.ask(kinds::APPEND, request, timeout).await?;
        let impossible = || NetworkError::from_string("a conflict at the start of the log").into();
        answer.result(request.prev_log_id, request.last_log_id()).ok_or_else(impossible)
    }

    /// Asks whether the member has stored the unanswered append that ends with `last`, and when that
    /// arrived. This is safe: a member confirms a log position only once it is synced.
    async fn probe(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        last: LogId,
        limit: Duration,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let probe = AppendEntriesRequest::<TypeConfig> {
            vote: request.vote,
            prev_log_id: Some(last),
            leader_commit: request.leader_commit,
            entries: Vec::new(),
        };
        let asked_at = Instant::now();
        let (result, held) = tokio::join!(
            self.append(&probe, limit),
            self.ask::<_, Option<Duration>>(kinds::ARRIVAL, &last, limit)
        );
        if let Ok(Some(held)) = held {
            self.pace.arrived(asked_at, held, limit);
            if result.is_err() && held >= SLOW_STORE && !std::mem::replace(&mut self.was_slow, true)
            {
                tracing::warn!(
                    node = self.target,
                    "a member is slow to store the log; check its disk"
                );
            }
        }
        result
    }

    /// Sends a snapshot. A refusal returns only after a pause, because openraft tries again at once.
    async fn send_snapshot(
        &mut self,
        peer: &Peer,
        vote: Vote,
        snapshot: &Snapshot,
    ) -> Result<Vote, snapshots::SendError> {
        let sent = snapshots::send(peer, vote, snapshot).await;
        if let Err(error) = &sent
            && let Some(code @ (kinds::REFUSED | kinds::DISK_FULL)) = error.code()
        {
            if !std::mem::replace(&mut self.was_refused, true) {
                let reason = spanmq_text::with_causes(error);
                tracing::warn!(node = self.target, %reason, "a member cannot catch up");
            }
            self.without_room.lock().extend((code == kinds::DISK_FULL).then_some(self.target));
            tokio::time::sleep(REFUSAL_PAUSE).await;
        }
        sent
    }

    /// Fails if this node is restored and may not stand for election.
    fn check_may_stand(&self) -> Result<(), RpcError> {
        self.voting.may_stand().then_some(()).ok_or_else(|| abstention("this node"))
    }

    /// Reads an answer that has the member's report beside its vote.
    fn read_vote(&self, answer: &[u8]) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let (vote, report): (Option<VoteResponse<TypeConfig>>, Report) = decode(answer)?;
        self.voting.receive(self.target, report);
        // Discard the vote if its report has just shown that this node is restored.
        self.check_may_stand()?;
        vote.ok_or_else(|| abstention("the member"))
    }

    /// Sends a heartbeat on the connection for queries, so that it does not wait behind an
    /// unanswered append on the Raft connection. Skipped while the Raft connection is down: a
    /// leader that cannot replicate must not stop the member from electing another.
    fn heartbeat_past_append(&self, vote: Vote) {
        let peer = self.pool.get(PortNodeId(self.target));
        if let Some(peer) = peer.filter(|peer| peer.state().borrow().is_up()) {
            let limit = self.heartbeat;
            tokio::spawn(async move { peer.query(kinds::HEARTBEAT, heartbeat(vote), limit).await });
        }
    }
}

/// Encodes a heartbeat: an append without a log position or entries, which may safely overtake
/// other appends.
fn heartbeat(vote: Vote) -> Bytes {
    let request = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: None,
        leader_commit: None,
        entries: Vec::new(),
    };
    codec::encode(&request).into()
}

fn decode<A: DeserializeOwned>(answer: &[u8]) -> Result<A, RpcError> {
    codec::decode(answer).map_err(|error| NetworkError::new(&error).into())
}

fn abstention(who: &str) -> RpcError {
    Unreachable::from_string(format!("{who} is restored and has not caught up")).into()
}

fn rpc_error(error: RequestError) -> RpcError {
    match error {
        RequestError::NotConnected { .. } => Unreachable::new(&error).into(),
        error => NetworkError::new(&error).into(),
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let limit = option.hard_ttl();
        if request.entries.is_empty() {
            return self.append(&request, limit).await;
        }
        let unanswered = self.pace.check_timeout();
        let unanswered =
            unanswered.filter(|last| request.entries.iter().any(|entry| entry.log_id == *last));
        if let Some(last) = unanswered {
            self.heartbeat_past_append(request.vote);
            let result = self.probe(&request, last, limit).await?;
            self.pace.settled();
            if !matches!(result, Err(AppendError::Conflict { .. })) {
                return Ok(result);
            }
        }
        request.entries.truncate(self.pace.take(request.entries.iter().map(codec::encoded_bytes)));
        if let Some(last) = request.last_log_id() {
            self.pace.sent(Instant::now(), request.entries.len(), last);
        }
        let result = self.append(&request, limit).await?;
        self.pace.answered();
        Ok(result)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.check_may_stand()?;
        let request = Candidacy { vote: request.vote, last_log_id: request.last_log_id };
        let (limit, report) = (option.hard_ttl(), self.voting.report_for(self.target));
        let answer = match self.send(kinds::VOTE, &(&request, report), limit).await {
            Err(error @ RequestError::Failed { code: kinds::STORING, .. }) => {
                self.slow_voter.notify_one();
                return Err(rpc_error(error));
            }
            answer => answer.map_err(rpc_error)?,
        };
        self.read_vote(&answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let term = request.vote.leader_id().term - 1;
        let granted = VoteResponse::new(request.vote, None, true);
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::no-pre-vote", |_| Ok(granted.clone()));
        self.silence.begin(term);
        self.check_may_stand()?;
        let request = Candidacy { vote: request.vote, last_log_id: request.last_log_id };
        let report = self.voting.report_for(self.target);
        let answer = match self.send(kinds::PRE_VOTE, &(&request, report), option.hard_ttl()).await
        {
            // Only an election finds out how a member with a slow disk votes.
            Err(RequestError::Failed { code: kinds::STORING, .. }) => return Ok(granted),
            answer => self.read_vote(&answer.map_err(rpc_error)?)?,
        };
        if answer.vote.leader_id().term > term {
            return Ok(answer);
        }
        // openraft would adopt the member's vote, which could be this node's second in the term.
        Ok(VoteResponse::new(Vote::new(0, 0), answer.last_log_id, answer.vote_granted))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let Some(peer) = self.pool.get(PortNodeId(self.target)) else {
            return Err(Unreachable::from_string("the node is not among the peers").into());
        };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(&peer, vote, &snapshot) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => Err(StreamingError::Network(NetworkError::new(&error))),
            },
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(UNREACHABLE_PAUSE)))
    }
}
