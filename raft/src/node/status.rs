//! A node's status report on itself and its cluster, based on local knowledge.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::ServerState;
use spanmq_membership::{failures_left, failures_tolerated, restored_advice};
use spanmq_state::Digest;
use tokio::sync::watch;

use super::RaftNode;
use crate::identity::NodeIdentity;
use crate::lease::HeldLease;
use crate::lease_time::LeaseTime;
use crate::types::NodeId;

/// A node's role in the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    Stopped,
}

/// One member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub id: NodeId,
    pub name: String,
    pub addr: String,
    pub voter: bool,
    /// Whether this node is connected to the member's cluster port. Always true for this node
    /// itself.
    pub reachable: bool,
}

/// Whether the voters that this node cannot reach are a majority, and so can go on without it.
#[must_use]
pub fn is_cut_off(members: &[MemberStatus]) -> bool {
    let voters = members.iter().filter(|member| member.voter);
    voters.clone().filter(|member| !member.reachable).count() > voters.count() / 2
}

/// A node's view of its cluster.
#[derive(Debug, Clone)]
pub struct Status {
    pub node_id: NodeId,
    pub cluster_name: String,
    /// The cluster ID as 32 hexadecimal digits; `None` until the node belongs to a cluster.
    pub cluster_id: Option<String>,
    pub incarnation: u64,
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub members: Vec<MemberStatus>,
    /// Whether a membership change is in progress. Until it ends, a quorum may need more voters.
    pub changing: bool,
    /// Whether all due promotions to voter are complete, no membership change is in progress, and
    /// no voter is restored or far behind. Until then the cluster tolerates fewer failures
    /// than its size suggests.
    pub settled: bool,
    /// How many more voters may fail now. One that is far behind cannot replace another.
    /// `None` if no majority is reachable.
    pub failures_left: Option<usize>,
    /// How many voter failures a cluster with this number of voters tolerates.
    pub failures_tolerated: usize,
    /// Whether there are exactly two voters, which tolerate no more failures than one voter.
    pub two_voters: bool,
    /// Names the voters that are restored and do not vote yet, and says what to do about it.
    pub election_advice: Option<String>,
    pub last_log: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    pub purged: Option<u64>,
    pub snapshot: Option<u64>,
    /// Digest of the replicated state at index `applied` (P9).
    pub digest: Digest,
    /// Whether this node may acknowledge publishes.
    pub lease_held: bool,
    /// Whether log writes are blocked because the disk is full.
    pub disk_full: bool,
}

impl Status {
    /// Whether a leader is known and a majority is reachable. A partitioned leader still considers
    /// itself the leader.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.leader.is_some() && self.failures_left.is_some()
    }
}

impl RaftNode {
    /// This node's ID.
    pub fn id(&self) -> NodeId {
        self.0.core.consensus.me()
    }

    /// This node's incarnation, which increases with every start.
    pub fn incarnation(&self) -> u64 {
        self.0.core.identity.incarnation()
    }

    /// Whether this run started from an old copy of the data directory, such as a restored backup.
    pub fn was_restored(&self) -> bool {
        self.0.core.identity.was_restored()
    }

    /// The advertised `host:port` of the cluster port; may be empty until the port listens.
    pub fn cluster_addr(&self) -> String {
        self.0.core.port.advertised()
    }

    /// Watches the ID of the current leader.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        let mut topology = self.0.core.consensus.watch_topology();
        let (sender, receiver) = watch::channel(topology.borrow_and_update().leader);
        self.0.handle.spawn(async move {
            while !sender.is_closed() && topology.changed().await.is_ok() {
                let leader = topology.borrow_and_update().leader;
                sender.send_if_modified(|known| std::mem::replace(known, leader) != leader);
            }
        });
        receiver
    }

    /// Whether this node leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.0.core.consensus.is_leader()
    }

    /// Whether this node is the only member and has applied all committed entries. False while that
    /// is uncertain.
    pub fn is_alone(&self) -> bool {
        self.0.core.consensus.is_alone()
    }

    /// Whether log writes are blocked because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.0.core.consensus.log().disk_full()
    }

    /// Whether this node holds its lease, and so may acknowledge publishes (docs/guarantees.md).
    pub fn lease_held(&self) -> bool {
        self.0.core.leases.held().is_held(LeaseTime::now())
    }

    /// A shared handle to the lease, for frequent checks against [`LeaseTime::now`].
    pub fn lease(&self) -> Arc<HeldLease> {
        self.0.core.leases.held().clone()
    }

    /// The current date by the cluster clock, in Unix milliseconds. It jumps only forwards,
    /// and members agree on it.
    pub fn date_ms(&self) -> u64 {
        self.0.core.leases.date_ms()
    }

    /// Completes when the expiry clock has jumped forwards since the previous call. For one caller.
    pub async fn clock_stepped(&self) {
        self.0.core.leases.clock_stepped.notified().await;
    }

    /// The date of the last lease that `node` had before it failed; for this node, before it started.
    /// It may be too early after a restart of the whole cluster, and is `None` if nothing was dated
    /// before that.
    pub fn last_lease_ms(&self, node: NodeId) -> Option<u64> {
        self.0.core.leases.last_lease_ms(node)
    }

    /// Whether `date_ms` lies before the start of this node.
    pub fn predates_start(&self, date_ms: u64) -> bool {
        self.0.core.leases.predates_start(date_ms)
    }

    /// Members that have had no lease for [`gone_after`](crate::RaftOptions::gone_after), so that
    /// other nodes may handle their wills and sessions. Empty except on the leader.
    pub fn members_without_lease(&self) -> Vec<NodeId> {
        self.0.core.leases.without_lease()
    }

    /// Members whose disk has no room for the snapshot that they need. Empty except on the leader.
    pub fn members_without_room(&self) -> BTreeSet<NodeId> {
        self.0.core.port.without_room()
    }

    /// The members that vote. During a change of voters, these are the old and the new ones.
    pub fn voters(&self) -> Vec<NodeId> {
        self.0.core.consensus.metrics().membership_config.membership().voter_ids().collect()
    }

    /// This node's current view of itself and its cluster.
    pub fn status(&self) -> Status {
        let core = &self.0.core;
        // Read `purged` before `applied`, so that a snapshot installed in between does not make the
        // log appear purged beyond the applied index.
        let purged = core.consensus.log().purged();
        let snapshot = core.consensus.log().snapshot();
        let (applied, digest) = core.consensus.replica().digest();
        let metrics = core.consensus.metrics().clone();
        let identity = core.identity.read(NodeIdentity::clone);
        let membership = metrics.membership_config.membership();
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let committed = *metrics.membership_config.log_id() <= applied;
        let changing = membership.get_joint_config().len() > 1 || !committed;
        let members = membership.nodes().map(|(id, info)| MemberStatus {
            id: *id,
            name: info.name.clone(),
            addr: info.addr.clone(),
            voter: voters.contains(id),
            reachable: core.port.is_reachable(*id),
        });
        let election_advice = self.election_advice(&metrics);
        let behind = self.voters_behind(&voters);
        let left = |ignored: &BTreeSet<NodeId>| {
            let counts = |it: &NodeId| core.port.is_reachable(*it) && !ignored.contains(it);
            failures_left(membership.get_joint_config(), counts, committed)
        };
        Status {
            node_id: core.consensus.me(),
            cluster_name: core.options.cluster_name.clone(),
            cluster_id: identity.cluster.map(|cluster| hex(cluster.id)),
            incarnation: identity.incarnation,
            role: role(&metrics, core.consensus.silence()),
            term: metrics.current_term,
            leader: core.consensus.silence().leader(&metrics),
            members: members.collect(),
            changing,
            settled: !changing
                && election_advice.is_none()
                && behind.is_empty()
                && (voters.len() >= core.options.voters_max
                    || membership.non_write_voter_ids().count() == 0),
            failures_left: left(&BTreeSet::new()).map(|_| left(&behind).unwrap_or(0)),
            failures_tolerated: failures_tolerated(voters.len()),
            two_voters: voters.len() == 2,
            election_advice,
            last_log: metrics.last_log_index,
            committed: core
                .consensus
                .log()
                .committed()
                .map(|id| id.index)
                .max(applied.map(|id| id.index)),
            applied: applied.map(|id| id.index),
            purged: purged.map(|id| id.index),
            snapshot: snapshot.map(|id| id.index),
            digest,
            lease_held: core.leases.held().is_held(LeaseTime::now()),
            disk_full: core.consensus.log().disk_full(),
        }
    }

    /// The reachable voters that need a snapshot, or are seconds behind.
    fn voters_behind(&self, voters: &[NodeId]) -> BTreeSet<NodeId> {
        let core = &self.0.core;
        let mut behind = core.voting.members_behind();
        // Only voters exchange reports, so what a former one knows is outdated.
        let is_voter = voters.contains(&core.consensus.me());
        let is_up = |id: NodeId| id == core.consensus.me() || core.port.is_reachable(id);
        behind.retain(|it| is_voter && voters.contains(it) && is_up(*it));
        behind
    }

    fn election_advice(&self, metrics: &crate::types::Metrics) -> Option<String> {
        let (core, membership) = (&self.0.core, metrics.membership_config.membership());
        let restored = core.voting.restored_members();
        let voters = membership.voter_ids();
        let waiting = voters.filter(|id| restored.contains(id) && core.port.is_reachable(*id));
        let names = waiting.filter_map(|id| Some(membership.get_node(&id)?.name.as_str()));
        restored_advice(&names.collect::<Vec<_>>())
    }
}

fn role(metrics: &crate::types::Metrics, silence: &crate::consensus::Silence) -> Role {
    match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower if silence.is_seeking(metrics) => Role::Candidate,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

fn hex(bytes: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(bytes))
}
