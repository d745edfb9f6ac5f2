//! The running openraft instance with its storage, and what it knows of the leader, the members and
//! the replicated state.

mod lag;
mod metrics;
mod silence;
mod space;
mod topology;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use openraft::ServerState;
use parking_lot::Mutex;
use spanmq_clock::Stopwatch;
use tokio::sync::watch;

use crate::log::LogStore;
use crate::machine::{PayloadStore, Raft, Replica, StateRef};
use crate::types::{Metrics, NodeId, NodeInfo};

pub(crate) use lag::Lag;
pub(crate) use metrics::MetricsWatch;
pub(crate) use silence::Silence;
use space::Space;
pub(crate) use topology::{Topology, member_set, membership};

/// How long a shutdown waits for Raft to stop before it continues anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's instance of the Raft group.
pub(crate) struct Consensus {
    me: NodeId,
    log: LogStore,
    replica: Arc<Replica>,
    payloads: Arc<PayloadStore>,
    space: Space,
    raft: Raft,
    metrics: MetricsWatch,
    silence: Silence,
    topology: watch::Receiver<Topology>,
    lag: Mutex<Lag>,
    /// Times this node's proposals and, while it leads, the entries of all members.
    proposals: Stopwatch,
    /// Until when this node starts no election; see [`Self::postpone_election`].
    no_election_until: watch::Sender<Option<Instant>>,
}

impl Consensus {
    /// Wraps a newly started openraft instance and its storage.
    pub(crate) fn start(
        me: NodeId,
        raft: Raft,
        log: LogStore,
        replica: Arc<Replica>,
        payloads: Arc<PayloadStore>,
        silence: Silence,
    ) -> Self {
        let metrics = MetricsWatch::of(&raft);
        let topology = Topology::follow(metrics.clone(), silence.clone());
        Self {
            me,
            log,
            replica,
            payloads,
            space: Space::default(),
            raft,
            metrics,
            silence,
            topology,
            lag: Mutex::default(),
            proposals: Stopwatch::default(),
            no_election_until: watch::Sender::new(None),
        }
    }

    pub(crate) fn proposals(&self) -> &Stopwatch {
        &self.proposals
    }

    /// Notes that the leader has committed the entry at `index`.
    pub(crate) fn note_commit(&self, index: u64) {
        self.lag.lock().note_commit(Instant::now(), index, self.replica.next_index());
    }

    /// How long the oldest entry that the leader has committed has waited to be applied here.
    pub(crate) fn lag(&self) -> Duration {
        self.lag.lock().age(Instant::now(), self.replica.next_index())
    }

    /// Starts no election for `time`, because a leader is known to work. openraft reads no heartbeat
    /// while it waits for the disk or the CPU, so a slow follower would depose a healthy leader.
    pub(crate) fn postpone_election(&self, time: Duration) {
        self.no_election_until.send_modify(|until| {
            *until = (*until).max(Some(Instant::now() + time));
            self.raft.runtime_config().elect(false);
        });
    }

    pub(crate) fn watch_postponement(&self) -> watch::Receiver<Option<Instant>> {
        self.no_election_until.subscribe()
    }

    /// Lets Raft start elections if this node `may_stand`, unless they are postponed.
    pub(crate) fn allow_elections(&self, may_stand: bool) {
        let until = self.no_election_until.borrow();
        self.raft.runtime_config().elect(may_stand && until.is_none_or(|it| it <= Instant::now()));
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn log(&self) -> &LogStore {
        &self.log
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(crate) fn payloads(&self) -> &Arc<PayloadStore> {
        &self.payloads
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    /// Read-locks the replicated state. Drop the guard quickly, because it blocks applying entries.
    pub(crate) fn state(&self) -> StateRef<'_> {
        self.replica.read()
    }

    /// Read-locks the current metrics. Drop the guard quickly, because it blocks Raft.
    pub(crate) fn metrics(&self) -> watch::Ref<'_, Metrics> {
        self.metrics.borrow()
    }

    pub(crate) fn watch_metrics(&self) -> MetricsWatch {
        self.metrics.clone()
    }

    pub(crate) fn watch_topology(&self) -> watch::Receiver<Topology> {
        self.topology.clone()
    }

    /// Waits up to `limit` for the Raft metrics to satisfy `holds`, and returns whether they did.
    pub(crate) async fn metrics_until(
        &self,
        limit: Duration,
        holds: impl FnMut(&Metrics) -> bool,
    ) -> bool {
        let mut metrics = self.metrics.clone();
        tokio::time::timeout(limit, metrics.until(holds)).await == Ok(true)
    }

    pub(crate) fn silence(&self) -> &Silence {
        &self.silence
    }

    /// The leader, unless this node has stopped hearing it.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.silence.leader(&self.metrics.borrow())
    }

    /// Waits until there is a leader, and it is not `leader`.
    pub(crate) async fn led_by_another(&self, leader: Option<NodeId>) {
        // Take the leader from the Raft metrics, not from the watched `Topology`, which may lag and
        // still name an earlier leader.
        let other = |_: &Topology| self.leader().is_some_and(|now| Some(now) != leader);
        if self.topology.clone().wait_for(other).await.is_err() {
            std::future::pending().await
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.metrics.borrow().state == ServerState::Leader
    }

    /// Whether this node is the leader and only member, and has applied an entry of its own term,
    /// which implies that all earlier entries are applied.
    pub(crate) fn is_alone(&self) -> bool {
        let metrics = self.metrics.borrow();
        let applied = metrics.last_applied.map(|id| id.leader_id.term);
        metrics.state == ServerState::Leader
            && applied == Some(metrics.current_term)
            && metrics.membership_config.membership().nodes().count() == 1
    }

    pub(crate) fn member_count(&self) -> usize {
        self.metrics.borrow().membership_config.membership().nodes().count()
    }

    /// The effective Raft membership, including uncommitted changes.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, NodeInfo> {
        let metrics = self.metrics.borrow();
        let membership = metrics.membership_config.membership();
        membership.nodes().map(|(id, info)| (*id, info.clone())).collect()
    }

    /// The cluster's feature level, which never decreases.
    pub(crate) fn level(&self) -> u32 {
        self.replica.read().cluster().features()
    }

    /// Waits until this node has applied the entry at `index`. Returns false if Raft stops first.
    pub(crate) async fn applied(&self, index: u64) -> bool {
        self.replica.applied().wait_for(|next| *next > index).await.is_ok()
    }

    /// Whether the log has committed entries that this node has not applied yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.log.committed().is_some_and(|last| last.index >= *self.replica.applied().borrow())
    }

    /// Stops Raft. The log stays open until [`Self::close_log`].
    pub(crate) async fn stop(&self) {
        let log = self.log.clone();
        // Unblock Raft if a write is waiting on a full disk.
        let _ = spanmq_host::spawn_blocking(move || log.stop_waiting()).await;
        if tokio::time::timeout(STOP_TIMEOUT, self.raft.shutdown()).await.is_err() {
            tracing::warn!("raft did not stop in time");
        }
    }

    pub(crate) async fn close_log(&self) {
        let log = self.log.clone();
        let _ = spanmq_host::spawn_blocking(move || log.stop()).await;
    }
}
