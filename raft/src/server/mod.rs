//! Request handlers for the cluster port. Raft's own requests are handled here; all others are
//! dispatched to the handlers that other crates register.

mod handshake;
mod join_level;

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use spanmq_membership::JoinRequest;
use spanmq_port::{
    Acceptor, ListenError, PeerId, RequestError, RequestHandler, WireHandler, WireInbound,
};

use crate::consensus::Consensus;
use crate::election::{Ballot, Elections};
use crate::leader::stopping;
use crate::lease::Leases;
use crate::machine::SnapshotDir;
use crate::options::RaftOptions;
use crate::port::{AppendAnswer, Candidacy, ClusterPort, SnapshotReceiver};
use crate::requests::{LeaderClient, LeaderError, LeaderRequest, LeaderService};
use crate::types::{LogId, TypeConfig};
use crate::voting::{Report, Voting};
use crate::{codec, kinds};

pub(crate) use handshake::PortMembership;

/// Answers the requests that arrive on the cluster port.
pub(crate) struct Server {
    options: Arc<RaftOptions>,
    consensus: Arc<Consensus>,
    voting: Arc<Voting>,
    elections: Arc<Elections>,
    port: Arc<ClusterPort>,
    leases: Arc<Leases>,
    service: Arc<LeaderService>,
    client: Arc<LeaderClient>,
    snapshots: SnapshotReceiver,
    /// The last entry of the latest append, and when that was passed to Raft.
    arrival: Mutex<Option<(LogId, Instant)>>,
}

impl Server {
    #[expect(clippy::too_many_arguments, reason = "one for each part that it uses")]
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        consensus: &Arc<Consensus>,
        voting: &Arc<Voting>,
        elections: &Arc<Elections>,
        port: &Arc<ClusterPort>,
        leases: &Arc<Leases>,
        service: &Arc<LeaderService>,
        client: &Arc<LeaderClient>,
        snapshot_dir: SnapshotDir,
    ) -> Self {
        Self {
            options: options.clone(),
            consensus: consensus.clone(),
            voting: voting.clone(),
            elections: elections.clone(),
            port: port.clone(),
            leases: leases.clone(),
            service: service.clone(),
            client: client.clone(),
            snapshots: SnapshotReceiver::new(snapshot_dir),
            arrival: Mutex::default(),
        }
    }

    /// Opens the cluster port unless it is open already. The port's certificate must be loaded
    /// first.
    pub(crate) async fn listen(self: &Arc<Self>) -> Result<(), ListenError> {
        // Give the handlers weak references to the server to avoid a reference cycle: the server
        // owns the port, and the port owns the handlers.
        let acceptor = Acceptor::new()
            .raft(RaftRequests(Arc::downgrade(self)))
            .query(Queries(Arc::downgrade(self)))
            .join(Joins(Arc::downgrade(self)))
            .wires(Wires(Arc::downgrade(self)));
        self.port.listen(acceptor).await
    }

    /// Takes from an append what cannot wait until Raft has finished its write to the log.
    fn note_append(&self, request: &AppendEntriesRequest<TypeConfig>) {
        request.leader_commit.iter().for_each(|it| self.consensus.note_commit(it.index));
        if self.consensus.log().writes().running_for() >= Some(self.options.heartbeat) {
            self.consensus.postpone_election(self.options.election);
        }
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendAnswer, RequestError> {
        let result = self.consensus.raft().append_entries(request).await.map_err(stopping)?;
        let answer = AppendAnswer::from(result);
        if !matches!(answer, AppendAnswer::HigherVote(_)) {
            self.consensus.silence().end();
        }
        Ok(answer)
    }

    async fn vote(
        &self,
        ballot: Ballot,
        from: &PeerId,
        body: &[u8],
    ) -> Result<Bytes, RequestError> {
        let (request, report): (Candidacy, Report) = body_of(body)?;
        self.voting.receive(from.node_id.0, report);
        let vote = self.elections.vote(ballot, request).await?;
        Ok(codec::encode(&(vote, self.voting.report_for(from.node_id.0))).into())
    }

    /// Forwards a member's address change to the leader. A removed member cannot rejoin this way:
    /// if this node does not know of the removal yet, the leader does.
    async fn moved(&self, from: &PeerId, body: &[u8]) -> Result<Bytes, RequestError> {
        // Extend the timeout, because the leader must first confirm that the member no longer
        // answers at its old address.
        let limit = self.options.propose_timeout + self.port.dead_peer_timeout();
        match self.consensus.members().contains_key(&from.node_id.0) {
            true => self.ask_leader(LeaderRequest::Move(own_request(from, body)?), limit).await,
            false => Err(RequestError::failed(
                kinds::NOT_LEADER,
                "the node is not in this member's view of the membership",
            )),
        }
    }

    /// Forwards a membership request to the leader.
    async fn ask_leader(
        &self,
        request: LeaderRequest,
        limit: Duration,
    ) -> Result<Bytes, RequestError> {
        self.client.ask(request, limit).await.map(|_| Bytes::new()).map_err(|error| {
            let refused = matches!(error, LeaderError::Refused(_));
            let code = if refused { kinds::REFUSED } else { kinds::NOT_LEADER };
            RequestError::failed(code, error.to_string())
        })
    }
}

/// Handles append, vote, report and lease requests on Raft connections.
struct RaftRequests(Weak<Server>);

impl RequestHandler for RaftRequests {
    async fn handle(&self, from: PeerId, kind: u16, body: Bytes) -> Result<Bytes, RequestError> {
        let server = upgrade_for(&self.0, &from)?;
        match kind {
            kinds::APPEND => {
                let request: AppendEntriesRequest<TypeConfig> = body_of(&body)?;
                server.note_append(&request);
                let applied = *server.consensus.replica().applied().borrow();
                if let Some(first) = commits_first(applied, &request) {
                    server.append(first).await?;
                }
                server.consensus.space().admit(|| body.len()).await;
                if let Some(last) = request.entries.last() {
                    *server.arrival.lock() = Some((last.log_id, Instant::now()));
                }
                Ok(codec::encode(&server.append(request).await?).into())
            }
            kinds::ARRIVAL => {
                let asked: LogId = body_of(&body)?;
                let arrival = server.arrival.lock().filter(|(last, _)| *last == asked);
                Ok(codec::encode(&arrival.map(|(_, at)| at.elapsed())).into())
            }
            kinds::VOTE => server.vote(Ballot::Vote, &from, &body).await,
            kinds::PRE_VOTE => server.vote(Ballot::PreVote, &from, &body).await,
            kinds::HOLD => {
                Ok(codec::encode(&server.elections.answer_hold(body_of(&body)?).await).into())
            }
            kinds::WRITING => {
                server.elections.note_slow_leader(from.node_id.0);
                Ok(Bytes::new())
            }
            kinds::REPORT => {
                server.voting.receive(from.node_id.0, body_of(&body)?);
                Ok(codec::encode(&server.voting.report_for(from.node_id.0)).into())
            }
            kinds::LEASE => {
                let answer = server.leases.answer_lease(from.node_id.0, &body_of(&body)?)?;
                Ok(codec::encode(&answer).into())
            }
            kinds::AM_I_MEMBER => Ok(Bytes::new()),
            kind => Err(RequestError::UnknownKind { kind }),
        }
    }
}

/// Returns a copy of `request` without entries if it commits entries that this node has stored but
/// not applied. Delivering the copy first lets openraft apply those at once, instead of after
/// syncing the new entries. `applied` is the next index to apply.
fn commits_first(
    applied: u64,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Option<AppendEntriesRequest<TypeConfig>> {
    let committed = request.leader_commit.min(request.prev_log_id)?;
    let helps = !request.entries.is_empty() && committed.index >= applied;
    helps.then(|| AppendEntriesRequest {
        vote: request.vote,
        prev_log_id: request.prev_log_id,
        leader_commit: request.leader_commit,
        entries: Vec::new(),
    })
}

/// Handles requests on query connections.
struct Queries(Weak<Server>);

impl RequestHandler for Queries {
    async fn handle(&self, from: PeerId, kind: u16, body: Bytes) -> Result<Bytes, RequestError> {
        let server = upgrade_for(&self.0, &from)?;
        let from = from.node_id.0;
        match kind {
            kinds::SNAPSHOT_PART => {
                server.snapshots.part(from, &body).await?;
                Ok(Bytes::new())
            }
            kinds::SNAPSHOT_INSTALL => {
                // Install the snapshot in its own task, so that the installation completes even if
                // the sender cancels the request.
                tokio::spawn(async move {
                    server.snapshots.install(server.consensus.raft(), from, &body).await
                })
                .await
                .map_err(stopping)?
            }
            kinds::LEADER => {
                let request: LeaderRequest = body_of(&body)?;
                tokio::spawn(async move { server.service.answer(request).await })
                    .await
                    .map_err(stopping)?
                    .map(|answer| codec::encode(&answer).into())
            }
            kinds::HEARTBEAT => {
                server.append(body_of(&body)?).await?;
                Ok(Bytes::new())
            }
            kinds::ELECT if !server.voting.may_stand() => Err(restored()),
            // A slow leader asks again before it notices that it has a successor.
            kinds::ELECT if server.consensus.leader().is_some_and(|it| it != from) => {
                Ok(Bytes::new())
            }
            kinds::ELECT => {
                server.consensus.raft().trigger().elect(false).await.map_err(stopping)?;
                Ok(Bytes::new())
            }
            kind => {
                let handler = server.port.handlers().query(kind);
                drop(server);
                let handler = handler.ok_or(RequestError::UnknownKind { kind })?;
                handler(from, body).await
            }
        }
    }
}

/// Handles join and address-change requests on join connections.
struct Joins(Weak<Server>);

impl RequestHandler for Joins {
    async fn handle(&self, from: PeerId, kind: u16, body: Bytes) -> Result<Bytes, RequestError> {
        let server = upgrade(&self.0)?;
        match kind {
            kinds::JOIN => {
                let request = LeaderRequest::Admit(own_request(&from, &body)?);
                server.check_level_of(&from).await?;
                server.ask_leader(request, server.options.propose_timeout).await?;
                // The handshake may have shown the ID of a `cluster init` that has failed since.
                Ok(server.port.cluster_id().into_iter().flatten().collect())
            }
            kinds::MOVED => server.moved(&from, &body).await,
            kind => Err(RequestError::UnknownKind { kind }),
        }
    }
}

fn own_request(from: &PeerId, body: &[u8]) -> Result<JoinRequest, RequestError> {
    let request: JoinRequest = body_of(body)?;
    // Refuse a request that names another node than its sender: a cluster certificate authorises a
    // node to make requests only for itself.
    if request.node != from.node_id.0 || request.info.instance != from.instance.0 {
        return Err(RequestError::failed(kinds::REFUSED, "a node can only join as itself"));
    }
    Ok(request)
}

/// Passes incoming wires to the registered wire handler.
struct Wires(Weak<Server>);

impl Wires {
    fn handler(&self) -> Option<Arc<dyn WireHandler>> {
        self.0.upgrade()?.port.handlers().wires()
    }
}

impl WireHandler for Wires {
    fn is_ready(&self) -> bool {
        self.handler().is_some()
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.handler()?.runtime()
    }

    fn reader(&self, from: &PeerId, channel: u16) -> Option<tokio::runtime::Handle> {
        self.handler()?.reader(from, channel)
    }

    fn open(&self, from: PeerId, channel: u16, wire: WireInbound) {
        if let Some(handler) = self.handler() {
            handler.open(from, channel, wire);
        }
    }
}

fn restored() -> RequestError {
    RequestError::failed(kinds::REFUSED, "this node is restored and has not caught up")
}

fn upgrade(server: &Weak<Server>) -> Result<Arc<Server>, RequestError> {
    server.upgrade().ok_or_else(|| RequestError::failed(kinds::STOPPING, "this node is stopping"))
}

/// Returns the server, or an error if `from` was removed. The handshake rejects removed nodes,
/// but a connection may predate the removal.
fn upgrade_for(server: &Weak<Server>, from: &PeerId) -> Result<Arc<Server>, RequestError> {
    let server = upgrade(server)?;
    if server.port.known().is_removed(from.node_id.0) {
        return Err(RequestError::failed(kinds::REMOVED, "the node was removed from this cluster"));
    }
    Ok(server)
}

fn body_of<T: DeserializeOwned>(body: &[u8]) -> Result<T, RequestError> {
    codec::decode(body).map_err(|error| RequestError::failed(kinds::BAD_BODY, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Vote, blank_entry, log_id};

    #[test]
    fn append_is_split_so_that_committed_entries_apply_before_new_ones_sync() {
        let at = |index| log_id(1, 1, index);
        let request = |committed, entries: &[u64]| AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(at(7)),
            leader_commit: Some(at(committed)),
            entries: entries.iter().map(|index| blank_entry(1, 1, *index)).collect(),
        };
        let first = commits_first(6, &request(6, &[8])).unwrap();
        assert_eq!((first.prev_log_id, first.leader_commit), (Some(at(7)), Some(at(6))));
        assert!(first.entries.is_empty());
        assert!(commits_first(7, &request(6, &[8])).is_none(), "applied already");
        assert!(commits_first(6, &request(6, &[])).is_none(), "nothing to sync");
        assert!(
            commits_first(8, &request(9, &[8, 9])).is_none(),
            "the committed entries arrive in this request"
        );
    }
}
