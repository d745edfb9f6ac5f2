//! What the tasks of one node share.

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
use crate::standing::Standing;
use crate::transfer::Receiver;
use crate::types::{Metrics, NodeId, NodeInfo, Raft};
use crate::write_queue::{WriteQueue, Written};

/// Where a node stands between an empty directory and membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// It belongs to no cluster and waits for `cluster init`.
    Waiting,
    /// It asks members to let it in.
    Joining,
    /// It belongs to a cluster. Whether there is a leader is another question.
    Member,
    /// It was removed, or has left.
    Removed,
    /// It gave up; the sentence says why and what to do.
    Failed(String),
}

/// One node.
pub(crate) struct Core {
    pub(crate) options: RaftOptions,
    pub(crate) dir: DataDir,
    /// Locked for moments only: publishers' threads ask it, too.
    pub(crate) identity: Mutex<NodeIdentity>,
    /// Held while the identity is written to disk.
    pub(crate) writing_identity: Mutex<()>,
    pub(crate) me: NodeId,
    pub(crate) log: LogStore,
    pub(crate) replica: Arc<Replica>,
    pub(crate) raft: Raft,
    pub(crate) metrics: watch::Receiver<Metrics>,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) context: PortContext,
    pub(crate) pool: PeerPool,
    pub(crate) known: Arc<KnownMembers>,
    pub(crate) port: Mutex<Option<Port>>,
    /// The address others are told, once the port listens.
    pub(crate) advertised: Mutex<String>,
    /// What else others are told of this node.
    pub(crate) told: Mutex<Announcement>,
    pub(crate) lease: Arc<HeldLease>,
    pub(crate) leader_state: Mutex<Option<LeaderState>>,
    /// Somebody reported progress, or leadership changed.
    pub(crate) leader_state_changed: Notify,
    pub(crate) handlers: Handlers,
    pub(crate) receiver: Receiver,
    /// Batches that this run has proposed.
    pub(crate) proposed: AtomicU64,
    /// The lowest of them that is under way.
    pub(crate) awaited: AtomicU64,
    /// Set when this run has its number for good; see `address`. True: the data folder is older than the
    /// node's last run.
    pub(crate) run: tokio::sync::OnceCell<bool>,
    /// The order of what members propose.
    pub(crate) sequencer: Sequencer,
    /// On its way into our log.
    pub(crate) write_queue: WriteQueue,
    /// The highest feature level seen; see [`Core::level`].
    pub(crate) level: AtomicU32,
    /// We lead, but let another node take over: entries would renew the others' trust in us.
    pub(crate) handing_over: AtomicBool,
    pub(crate) phase: watch::Sender<Phase>,
    /// Whether routes may no longer be withheld. Who withholds some has a receiver.
    pub(crate) routes_needed: watch::Sender<bool>,
    /// One membership change at a time.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Held by who asks to join, and by who bootstraps a cluster: each speaks to the same nodes, one
    /// without a cluster id and one with a new one.
    pub(crate) asking: tokio::sync::Mutex<()>,
}

impl Core {
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow().current_leader
    }

    /// Waits until somebody else than `leader` leads.
    pub(crate) async fn led_by_another(&self, leader: NodeId) {
        // The standing may lag, and then names the leader before this one.
        let other = |_: &Standing| self.leader().is_some_and(|now| now != leader);
        if self.standing.clone().wait_for(other).await.is_err() {
            std::future::pending().await
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.metrics.borrow().state == ServerState::Leader
    }

    /// Whether we lead, with nobody else in Raft's membership, and have applied an entry of our term,
    /// so that all before it are applied, too.
    pub(crate) fn is_alone(&self) -> bool {
        let metrics = self.metrics.borrow();
        let applied = metrics.last_applied.map(|id| id.leader_id.term);
        metrics.state == ServerState::Leader
            && applied == Some(metrics.current_term)
            && metrics.membership_config.membership().nodes().count() == 1
    }

    /// Waits until no routes are withheld.
    pub(crate) async fn await_routes(&self) {
        self.routes_needed.send_replace(true);
        self.routes_needed.closed().await;
    }

    /// The feature level of the cluster. It never falls, so once it is ours the state need not be
    /// locked for it.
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

    /// Whether all members know batches with numbers.
    pub(crate) fn numbers_batches(&self) -> bool {
        self.level() >= NUMBERED_LEVEL
    }

    /// Hands a batch over to our own log, behind all that were before.
    pub(crate) fn write(&self, batch: Batch) -> Written {
        let is_numbered = matches!(batch.commands.first(), Some(Command::Numbered(_)));
        let shares = is_numbered && self.level() >= JOINT_LEVEL;
        self.write_queue.write(batch, shares)
    }

    /// Whether changes are to go into our own log.
    pub(crate) fn takes_changes(&self) -> bool {
        self.is_leader() && !self.handing_over.load(Ordering::Relaxed)
    }

    /// What Raft's membership says of us.
    pub(crate) fn info(&self) -> NodeInfo {
        let identity = self.identity.lock();
        NodeInfo {
            name: identity.node_name.clone(),
            addr: self.advertised.lock().clone(),
            instance: identity.instance,
        }
    }

    /// The members that Raft works with, also those not committed yet.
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

    /// Waits until this node has applied the entry at `index`.
    pub(crate) async fn applied(&self, index: u64) -> bool {
        self.replica.applied().wait_for(|next| *next > index).await.is_ok()
    }

    /// Waits until `holds`, at most until `limit` has passed.
    pub(crate) async fn metrics_until(
        &self,
        limit: Duration,
        holds: impl FnMut(&Metrics) -> bool,
    ) -> bool {
        let mut metrics = self.metrics.clone();
        tokio::time::timeout(limit, metrics.wait_for(holds)).await.is_ok_and(|found| found.is_ok())
    }
}

/// The port asks at each handshake who is who.
pub(crate) struct KnownMembers {
    members: ArcSwap<BTreeMap<NodeId, [u8; 16]>>,
    /// All whose admission is known to be committed, including those who have left since.
    admitted: Mutex<BTreeSet<NodeId>>,
    complete_since: Mutex<LeaseTime>,
    metrics: OnceLock<watch::Receiver<Metrics>>,
    /// The last one that expected to find a member of another cluster here.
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

    /// Raft needs the port before it can tell anything.
    pub(crate) fn follow(&self, metrics: watch::Receiver<Metrics>) {
        // There is one Raft.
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

    /// Since when nobody has left: the last time that somebody did, or the start of this process.
    pub(crate) fn complete_since(&self) -> LeaseTime {
        *self.complete_since.lock()
    }

    /// Whether `node` was a member and is none any more.
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        let admitted = self.admitted.lock();
        admitted.contains(&node) && !self.members.load().contains_key(&node)
    }

    /// Takes the present members. An admission that is taken back is no removal: the node may have
    /// joined under the next leader, and may be the one that has to bring us up to date.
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

/// What the port asks of the members.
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

/// What the leader of one term keeps.
pub(crate) struct LeaderState {
    pub(crate) term: u64,
    pub(crate) grantor: Grantor,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether node 2 counts as removed when it is gone from these members.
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
    fn an_admission_that_is_taken_back_is_no_removal() {
        assert!(!is_removed_after(&[1], false));
        assert!(is_removed_after(&[1], true));
        assert!(is_removed_after(&[1, 2], false), "a voter was admitted by an earlier entry");
    }
}
