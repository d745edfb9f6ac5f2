//! State shared by the Raft tasks of one node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use openraft::ServerState;
use parking_lot::Mutex;
use spanmq_membership::MemberSet;
use spanmq_port::{
    Hello, InstanceId, Known, Membership, NodeId as PortNodeId, PeerPool, Port, PortContext,
};
use spanmq_state::{
    Batch, Command,
    command::{FEATURES, JOINT_LEVEL, NUMBERED_LEVEL},
    joining::TokenRecord,
};
use tokio::sync::{Notify, watch};

use crate::blocking::block_in_place;
use crate::identity::{DataDir, NodeIdentity};
use crate::lease::{Grantor, HeldLease, LeaseTime};
use crate::log::LogStore;
use crate::machine::Replica;
use crate::options::{Announcement, RaftOptions};
use crate::registry::Handlers;
use crate::sequencer::Sequencer;
use crate::topology::Topology;
use crate::transfer::Receiver;
use crate::types::{Metrics, NodeId, NodeInfo, Raft};
use crate::write_queue::{WriteQueue, Written};

/// A node's lifecycle phase, from an empty data directory to cluster membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// The node belongs to no cluster and waits for `cluster init`.
    Waiting,
    /// The node is sending join requests to its seeds.
    Joining,
    /// The node belongs to a cluster, which may or may not have a leader.
    Member,
    /// The node was removed from its cluster, or has left it.
    Removed,
    /// The node gave up. The message gives the reason and the remedy.
    Failed(String),
}

/// The state of one Raft node, shared by all of its tasks.
pub(crate) struct Core {
    pub(crate) options: RaftOptions,
    pub(crate) dir: DataDir,
    /// Hold this lock only briefly: threads on the publish path also take it.
    pub(crate) identity: Mutex<NodeIdentity>,
    /// Held while the identity is written to disk.
    pub(crate) writing_identity: Mutex<()>,
    pub(crate) me: NodeId,
    pub(crate) log: LogStore,
    pub(crate) replica: Arc<Replica>,
    pub(crate) payloads: Arc<crate::machine::PayloadStore>,
    pub(crate) raft: Raft,
    pub(crate) metrics: watch::Receiver<Metrics>,
    pub(crate) topology: watch::Receiver<Topology>,
    pub(crate) context: PortContext,
    pub(crate) pool: PeerPool,
    pub(crate) known: Arc<KnownMembers>,
    pub(crate) port: Mutex<Option<Port>>,
    /// The cluster address advertised to peers, known once the port listens.
    pub(crate) advertised: Mutex<String>,
    /// The addresses, version and feature level that this node announces to the cluster.
    pub(crate) announcement: Mutex<Announcement>,
    pub(crate) lease: Arc<HeldLease>,
    pub(crate) leader_state: Mutex<Option<LeaderState>>,
    /// Notified when a member reports its applied index, or when leadership changes.
    pub(crate) leader_state_changed: Notify,
    pub(crate) handlers: Handlers,
    pub(crate) receiver: Receiver,
    /// Number of batches that this process has proposed.
    pub(crate) proposed: AtomicU64,
    /// The lowest number among this node's batches that still await a result, or 0.
    pub(crate) awaited: AtomicU64,
    /// Set once this run's incarnation is final; see `address`. The value is true if the data
    /// directory is older than the node's previous run.
    pub(crate) run: tokio::sync::OnceCell<bool>,
    /// On the leader, keeps each member's batches in order.
    pub(crate) sequencer: Sequencer,
    /// Batches waiting to be appended to the log while this node leads.
    pub(crate) write_queue: WriteQueue,
    /// The highest feature level seen; see [`Core::level`].
    pub(crate) level: AtomicU32,
    /// Set during a leadership transfer. No entries are appended meanwhile, because they would
    /// reset the followers' election timers.
    pub(crate) transferring: AtomicBool,
    pub(crate) phase: watch::Sender<Phase>,
    /// True once all routes must be in the replicated state. Each holder of withheld routes has a
    /// receiver.
    pub(crate) routes_needed: watch::Sender<bool>,
    /// Serialises membership changes.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Serialises join and bootstrap. Both contact the same seeds, a join without a cluster ID and
    /// a bootstrap with a new one.
    pub(crate) join_lock: tokio::sync::Mutex<()>,
}

impl Core {
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow().current_leader
    }

    /// Waits until a node other than `leader` is the leader.
    pub(crate) async fn led_by_another(&self, leader: NodeId) {
        // Read the metrics, because the watched value may lag and still name an earlier leader.
        let other = |_: &Topology| self.leader().is_some_and(|now| now != leader);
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

    /// Requests all withheld routes, and waits until they are in the replicated state.
    pub(crate) async fn await_routes(&self) {
        self.routes_needed.send_replace(true);
        self.routes_needed.closed().await;
    }

    /// The cluster's feature level. It never decreases, so once it reaches this build's level, the
    /// cached value is returned without locking the state.
    pub(crate) fn level(&self) -> u32 {
        match self.level.load(Ordering::Relaxed) {
            FEATURES.. => FEATURES,
            _ => {
                let level = self.replica.read().cluster().features();
                self.level.store(level, Ordering::Relaxed);
                level
            }
        }
    }

    /// Whether all members support numbered batches.
    pub(crate) fn numbers_batches(&self) -> bool {
        self.level() >= NUMBERED_LEVEL
    }

    /// Queues a batch for the local log, after all batches queued earlier.
    pub(crate) fn write(&self, batch: Batch) -> Written {
        let is_numbered = matches!(batch.commands.first(), Some(Command::Numbered(_)));
        let shares = is_numbered && self.level() >= JOINT_LEVEL;
        self.write_queue.write(batch, shares)
    }

    /// Whether this node accepts writes: it is the leader and is not transferring leadership.
    pub(crate) fn takes_changes(&self) -> bool {
        self.is_leader() && !self.transferring.load(Ordering::Relaxed)
    }

    /// This node's entry for the Raft membership.
    pub(crate) fn info(&self) -> NodeInfo {
        let identity = self.identity.lock();
        NodeInfo {
            name: identity.node_name.clone(),
            addr: self.advertised.lock().clone(),
            instance: identity.instance,
        }
    }

    /// The effective Raft membership, including uncommitted changes.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, NodeInfo> {
        let metrics = self.metrics.borrow();
        let membership = metrics.membership_config.membership();
        membership.nodes().map(|(id, info)| (*id, info.clone())).collect()
    }

    /// Changes the identity, durably.
    pub(crate) fn update_identity(
        &self,
        change: impl FnOnce(&mut NodeIdentity),
    ) -> Result<(), crate::IdentityError> {
        block_in_place(|| {
            let _turn = self.writing_identity.lock();
            let mut changed = self.identity.lock().clone();
            change(&mut changed);
            if changed != *self.identity.lock() {
                self.dir.write(&changed)?;
                *self.identity.lock() = changed;
            }
            Ok(())
        })
    }

    /// Waits until this node has applied the entry at `index`. Returns false if Raft stops first.
    pub(crate) async fn applied(&self, index: u64) -> bool {
        self.replica.applied().wait_for(|next| *next > index).await.is_ok()
    }

    /// Waits up to `limit` for the Raft metrics to satisfy `holds`, and returns whether they did.
    pub(crate) async fn metrics_until(
        &self,
        limit: Duration,
        holds: impl FnMut(&Metrics) -> bool,
    ) -> bool {
        let mut metrics = self.metrics.clone();
        tokio::time::timeout(limit, metrics.wait_for(holds)).await.is_ok_and(|found| found.is_ok())
    }
}

/// The current and former members, which the cluster port checks at each handshake.
pub(crate) struct KnownMembers {
    members: ArcSwap<BTreeMap<NodeId, [u8; 16]>>,
    /// All nodes whose admission is known to be committed, including those removed since.
    admitted: Mutex<BTreeSet<NodeId>>,
    complete_since: Mutex<LeaseTime>,
    metrics: OnceLock<watch::Receiver<Metrics>>,
    /// The last handshake from a peer that expected a member of another cluster at this address.
    pub(crate) sought: watch::Sender<Option<Hello>>,
}

impl KnownMembers {
    pub(crate) fn new() -> Self {
        Self {
            members: ArcSwap::default(),
            admitted: Mutex::default(),
            complete_since: Mutex::new(LeaseTime::now()),
            metrics: OnceLock::new(),
            sought: watch::Sender::default(),
        }
    }

    /// Attaches Raft's metrics. They come after construction, because Raft needs the port to start.
    pub(crate) fn follow(&self, metrics: watch::Receiver<Metrics>) {
        // This is called only once, so `set` cannot fail.
        let _ = self.metrics.set(metrics);
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        let voters =
            |now: &watch::Receiver<Metrics>| now.borrow().membership_config.voter_ids().collect();
        self.metrics.get().map(voters).unwrap_or_default()
    }

    pub(crate) fn ids(&self) -> BTreeSet<NodeId> {
        self.members.load().keys().copied().collect()
    }

    /// Time of the last member removal, or the start of this process if there was none.
    pub(crate) fn complete_since(&self) -> LeaseTime {
        *self.complete_since.lock()
    }

    /// Whether `node` was a member and has been removed.
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        let admitted = self.admitted.lock();
        admitted.contains(&node) && !self.members.load().contains_key(&node)
    }

    /// Updates the current members. A rolled-back admission does not count as a removal: the node
    /// may have joined under the next leader, and may be the one that has to bring us up to date.
    pub(crate) fn set(&self, members: &MemberSet) {
        let fresh: BTreeMap<_, _> =
            members.nodes.iter().map(|(id, info)| (*id, info.instance)).collect();
        let before = self.members.load_full();
        if before.keys().any(|id| !fresh.contains_key(id)) {
            *self.complete_since.lock() = LeaseTime::now();
        }
        let mut admitted = self.admitted.lock();
        admitted.extend(members.admitted());
        self.members.store(Arc::new(fresh));
    }
}

/// Answers the cluster port's questions about members and join tokens during handshakes.
pub(crate) struct PortMembership {
    pub(crate) known: Arc<KnownMembers>,
    pub(crate) lease: Arc<HeldLease>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) me: NodeId,
}

impl Membership for PortMembership {
    fn is_token_revoked(&self, serial: u32) -> bool {
        TokenRecord::is_void(&self.replica.read(), serial)
    }

    fn known(&self, node: PortNodeId) -> Known {
        match self.known.members.load().get(&node.0) {
            Some(instance) => Known::Member(InstanceId(*instance)),
            None if self.known.is_removed(node.0) => Known::Removed,
            None => Known::Unknown,
        }
    }

    fn is_current(&self) -> bool {
        let has_lease = self.lease.is_held(LeaseTime::now());
        spanmq_membership::is_current(has_lease, &self.known.voters(), self.me)
    }

    fn sought(&self, by: &Hello) {
        self.known.sought.send_replace(Some(by.clone()));
    }
}

/// State that the leader keeps for one term.
pub(crate) struct LeaderState {
    pub(crate) term: u64,
    pub(crate) grantor: Grantor,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether node 2 counts as removed after it disappears from the given membership.
    fn is_removed_after(voters: &[NodeId], is_committed: bool) -> bool {
        let known = KnownMembers::new();
        let nodes = |ids: &[NodeId]| ids.iter().map(|id| (*id, NodeInfo::default())).collect();
        let voters = vec![voters.iter().copied().collect()];
        known.set(&MemberSet { voters, nodes: nodes(&[1, 2]), is_committed });
        assert!(!known.is_removed(2));
        known.set(&MemberSet { voters: vec![[1].into()], nodes: nodes(&[1]), is_committed: true });
        known.is_removed(2)
    }

    #[test]
    fn rolled_back_admission_is_not_a_removal() {
        assert!(!is_removed_after(&[1], false));
        assert!(is_removed_after(&[1], true));
        assert!(is_removed_after(&[1, 2], false), "a voter was admitted by an earlier entry");
    }
}
