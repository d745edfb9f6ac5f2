//! What a node says of itself and its cluster, from what it knows at the moment.

use openraft::ServerState;
use spanmq_membership::{failures_left, failures_tolerated};
use spanmq_port::NodeId as PortNodeId;
use spanmq_state::Digest;

use crate::{core::Core, lease::LeaseTime, types::NodeId};

/// What a node does in its Raft group.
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
    /// Whether its cluster port answers us. We ourselves are always reachable.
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
    /// Whether a membership change is under way: until it ends, more voters may be needed.
    pub changing: bool,
    /// Whether the members that are to vote do, and no change of that is under way. Until then the
    /// cluster survives fewer failures than its size promises.
    pub settled: bool,
    /// How many more voters may fail now; none without a majority.
    pub failures_left: Option<usize>,
    /// How many voters may fail, by their number.
    pub failures_tolerated: usize,
    /// Two voters tolerate no more failures than one.
    pub two_voters: bool,
    pub last_log: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    pub purged: Option<u64>,
    pub snapshot: Option<u64>,
    /// Of the state at `applied` (P9).
    pub digest: Digest,
    /// Whether this node may acknowledge publishes.
    pub lease_held: bool,
    /// Writes wait for space.
    pub disk_full: bool,
}

pub(crate) fn status(core: &Core) -> Status {
    // In this order: a snapshot that is installed in between must not show as a log that is purged
    // further than it was applied.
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
