//! Rules for admitting nodes, promoting voters and counting tolerated failures. Pure: the leader
//! checks them before it changes the membership.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// A node's entry in the Raft membership: its name, address and data directory ID.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's name, in the form `NAME@HOST`.
    pub name: String,
    /// `host:port` of the node's cluster port.
    pub addr: String,
    /// Random ID generated with the data directory. The same node ID with a different instance
    /// means that the node was wiped (J4).
    pub instance: [u8; 16],
}

/// A node's request to join the cluster, or to update its address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    pub node: NodeId,
    pub info: NodeInfo,
}

/// The leader's decision on an acceptable join request.
#[derive(Debug, PartialEq, Eq)]
pub enum JoinDecision {
    /// Add the node as a learner; it may be promoted to voter later.
    Add,
    /// The node is already a member; update its address.
    Move,
    AlreadyMember,
}

/// Why a membership change is refused. The message includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRefusal {
    #[error(
        "the name {name:?} belongs to member {id}, which lives in another data directory; if that \
         node is gone for good, remove it (`spanmq cluster remove {name}`) and join again, else \
         choose another --node-name"
    )]
    NameTaken { name: String, id: NodeId },
    #[error(
        "node id {id} belongs to member {name:?}, which lives in another data directory; remove \
         that member first, then join again"
    )]
    IdTaken { name: String, id: NodeId },
    #[error(
        "the address {addr} belongs to member {name:?}; give each node its own --advertise-cluster"
    )]
    AddressTaken { name: String, addr: String },
    #[error(
        "member {name:?} answers at {addr}, and this node has a copy of its data directory; stop one of \
         the two, and start a new node with an empty directory"
    )]
    AnswersElsewhere { name: String, addr: String },
    #[error(
        "node {name:?} is too old for this cluster, which needs feature level {needed}; install \
         SpanMQ {version} on it and start it again"
    )]
    TooOld { name: String, needed: u32, version: String },
    #[error("no member is called {wanted}; `spanmq cluster status` lists them")]
    NoSuchMember { wanted: String },
    #[error("node {name:?} is the only member that votes; stop it instead of removing it")]
    LastVoter { name: String },
    #[error("a leadership transfer is already in progress; check `spanmq cluster status`")]
    TransferInProgress,
}

/// Whether `request` is granted, given the present members.
///
/// # Errors
/// [`MembershipRefusal`].
pub fn admit<'a>(
    members: impl IntoIterator<Item = (&'a NodeId, &'a NodeInfo)>,
    request: &JoinRequest,
) -> Result<JoinDecision, MembershipRefusal> {
    let wanted = &request.info;
    let mut admission = JoinDecision::Add;
    for (id, member) in members {
        if *id == request.node && member.instance != wanted.instance {
            return Err(MembershipRefusal::IdTaken { name: member.name.clone(), id: *id });
        }
        if *id == request.node {
            let same = member == wanted;
            admission = if same { JoinDecision::AlreadyMember } else { JoinDecision::Move };
        } else if member.name == wanted.name {
            return Err(MembershipRefusal::NameTaken { name: member.name.clone(), id: *id });
        } else if member.addr == wanted.addr {
            let addr = member.addr.clone();
            return Err(MembershipRefusal::AddressTaken { name: member.name.clone(), addr });
        }
    }
    Ok(admission)
}

/// A member that does not vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Learner {
    pub id: NodeId,
    /// How many log entries the learner is behind the leader.
    pub lag: Option<u64>,
    /// Whether the leader can currently reach the learner.
    pub answers: bool,
    /// Whether the cluster has accepted the learner's announcement, and so its feature level.
    pub is_announced: bool,
}

/// Maximum lag, in log entries, at which a learner may be promoted to voter.
const VOTER_LAG_MAX: u64 = 100;

/// Picks the learner to promote next, if there are fewer than `voters_max` voters. Unreachable
/// learners are skipped: one that has just died still has a small lag, but could not vote. So are
/// unannounced ones, which exit if they turn out to be too old.
#[must_use]
pub fn next_voter(voters: usize, voters_max: usize, learners: &[Learner]) -> Option<NodeId> {
    if voters >= voters_max {
        return None;
    }
    let ready = learners
        .iter()
        .filter(|learner| learner.answers && learner.is_announced)
        .filter(|learner| learner.lag.is_some_and(|lag| lag <= VOTER_LAG_MAX));
    ready.min_by_key(|learner| (learner.lag, learner.id)).map(|learner| learner.id)
}

/// How many voters may fail without the cluster losing its quorum.
#[must_use]
pub fn failures_tolerated(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

/// How many more voters may fail now. `None` if the quorum is already lost.
///
/// During a membership change, each voter set in `sets` needs a majority. Until the last change is
/// committed, a new leader may use the previous membership, which has one voter fewer or more.
pub fn failures_left(
    sets: &[BTreeSet<NodeId>],
    answers: impl Fn(&NodeId) -> bool,
    committed: bool,
) -> Option<usize> {
    let left = sets.iter().map(|voters| {
        let answering = voters.iter().filter(|voter| answers(voter)).count();
        answering.checked_sub(voters.len() / 2 + 1)
    });
    let left = left.collect::<Option<Vec<_>>>()?.into_iter().min()?;
    Some(if committed { left } else { left.saturating_sub(1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(name: &str, addr: &str, instance: u8) -> NodeInfo {
        NodeInfo { name: name.into(), addr: addr.into(), instance: [instance; 16] }
    }

    fn members() -> Vec<(NodeId, NodeInfo)> {
        vec![(1, info("n1@a", "a:1", 1)), (2, info("n2@b", "b:1", 2))]
    }

    fn ask(node: NodeId, info: NodeInfo) -> Result<JoinDecision, MembershipRefusal> {
        let members = members();
        let members = members.iter().map(|(id, info)| (id, info));
        admit(members, &JoinRequest { node, info })
    }

    #[test]
    fn new_node_is_added_and_a_repeated_join_is_a_no_op() {
        assert_eq!(ask(3, info("n3@c", "c:1", 3)), Ok(JoinDecision::Add));
        assert_eq!(ask(2, info("n2@b", "b:1", 2)), Ok(JoinDecision::AlreadyMember));
    }

    #[test]
    fn member_may_change_to_an_address_that_no_other_member_has() {
        assert_eq!(ask(2, info("n2@b", "b:2", 2)), Ok(JoinDecision::Move));
        let refused = ask(2, info("n2@b", "a:1", 2));
        assert!(matches!(refused, Err(MembershipRefusal::AddressTaken { .. })));
    }

    #[test]
    fn a_wiped_node_is_refused_until_the_old_member_is_removed() {
        let refused = ask(9, info("n2@b", "b:1", 9)).unwrap_err();
        assert!(matches!(&refused, MembershipRefusal::NameTaken { id: 2, .. }));
        assert!(refused.to_string().contains("remove n2@b"), "{refused}");
        let refused = ask(2, info("n2@b", "b:1", 9));
        assert!(matches!(refused, Err(MembershipRefusal::IdTaken { .. })));
    }

    #[test]
    fn least_lagging_learner_is_promoted_while_there_are_too_few_voters() {
        let learner = |id, lag| Learner { id, lag, answers: true, is_announced: true };
        let learners =
            [learner(4, Some(101)), learner(5, Some(3)), learner(6, None), learner(7, Some(3))];
        assert_eq!(next_voter(3, 5, &learners), Some(5));
        assert_eq!(next_voter(5, 5, &learners), None);
        assert_eq!(next_voter(3, 5, &learners[..1]), None);
    }

    #[test]
    fn learner_is_not_promoted_before_its_announcement_is_accepted() {
        let learner = Learner { id: 2, lag: Some(0), answers: true, is_announced: false };
        assert_eq!(next_voter(1, 5, &[learner]), None);
    }

    #[test]
    fn tolerated_failures_leave_a_majority_of_voters() {
        let tolerated: Vec<_> = (0..=5).map(failures_tolerated).collect();
        assert_eq!(tolerated, [0, 0, 0, 1, 1, 2]);
    }

    #[test]
    fn joint_consensus_needs_a_majority_in_each_voter_set() {
        let (two, three) = (BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3]));
        let left = |sets: &[&BTreeSet<NodeId>], dead: NodeId, committed| {
            let sets: Vec<_> = sets.iter().copied().cloned().collect();
            failures_left(&sets, |voter| *voter != dead, committed)
        };
        assert_eq!(left(&[&three], 0, true), Some(1));
        assert_eq!(left(&[&three], 3, true), Some(0));
        assert_eq!(left(&[&three], 0, false), Some(0), "the old two voters may still apply");
        assert_eq!(left(&[&two, &three], 0, true), Some(0));
        assert_eq!(left(&[&two, &three], 3, true), Some(0));
        assert_eq!(left(&[&two, &three], 2, true), None, "one of two is no majority");
    }
}
