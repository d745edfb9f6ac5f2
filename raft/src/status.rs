//! A node's status report on itself and its cluster, based on local knowledge.

use openraft::ServerState;
use spanmq_membership::{failures_left, failures_tolerated};
use spanmq_port::NodeId as PortNodeId;
use spanmq_state::Digest;

use crate::{core::Core, lease::LeaseTime, types::NodeId};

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

/// A node's view of its cluster.
#[derive(Debug, Clone)]
pub struct Status {
    pub node_id: NodeId,
    pub cluster_name: String,
    /// 32 hexadecimal digits, once the node belongs to a cluster.
    pub cluster_id: Option<String>,
    pub incarnation: u64,
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub members: Vec<MemberStatus>,
    /// Whether a membership change is in progress. Until it ends, a quorum may need more voters.
    pub changing: bool,
    /// Whether all due promotions to voter are complete and no membership change is in progress.
    /// Until then the cluster tolerates fewer failures than its size suggests.
    pub settled: bool,
    /// How many more voters may fail now. `None` if the quorum is already lost.
    pub failures_left: Option<usize>,
    /// How many voter failures a cluster with this number of voters tolerates.
    pub failures_tolerated: usize,
    /// Whether there are exactly two voters, which tolerate no more failures than one voter.
    pub two_voters: bool,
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

pub(crate) fn status(core: &Core) -> Status {
    // Read `purged` before `applied`, so that a snapshot installed in between does not make the log
    // appear purged beyond the applied index.
    let purged = core.log.purged();
    let snapshot = core.log.snapshot();
    let (applied, digest) = core.replica.digest();
    let metrics = core.metrics.borrow().clone();
    let identity = core.identity.lock().clone();
    let membership = metrics.membership_config.membership();
    let voters: Vec<NodeId> = membership.voter_ids().collect();
    let committed = *metrics.membership_config.log_id() <= applied;
    let changing = membership.get_joint_config().len() > 1 || !committed;
    let members = membership.nodes().map(|(id, info)| MemberStatus {
        id: *id,
        name: info.name.clone(),
        addr: info.addr.clone(),
        voter: voters.contains(id),
        reachable: is_reachable(core, *id),
    });
    Status {
        node_id: core.me,

        cluster_name: core.options.cluster_name.clone(),
        cluster_id: identity.cluster.map(|cluster| hex(cluster.id)),
        incarnation: identity.incarnation,

        role: role(&metrics),
        term: metrics.current_term,
        leader: metrics.current_leader,
        members: members.collect(),
        changing,
        settled: !changing
            && (voters.len() >= core.options.voters_max || membership.learner_ids().count() == 0),
        failures_left: failures_left(
            membership.get_joint_config(),
            |voter| is_reachable(core, *voter),
            committed,
        ),
        failures_tolerated: failures_tolerated(voters.len()),
        two_voters: voters.len() == 2,
        last_log: metrics.last_log_index,
        committed: core.log.committed().map(|id| id.index).max(applied.map(|id| id.index)),
        applied: applied.map(|id| id.index),
        purged: purged.map(|id| id.index),
        snapshot: snapshot.map(|id| id.index),
        digest,
        lease_held: core.lease.is_held(LeaseTime::now()),
        disk_full: core.log.disk_full(),
    }
}

fn role(metrics: &crate::types::Metrics) -> Role {
    match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

pub(crate) fn is_reachable(core: &Core, id: NodeId) -> bool {
    id == core.me || core.pool.get(PortNodeId(id)).is_some_and(|peer| peer.state().borrow().is_up())
}

fn hex(bytes: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(bytes))
}
