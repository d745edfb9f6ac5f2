//! Plans membership changes one committed step at a time. Each step depends only on the committed
//! membership, so any leader can continue a change that its predecessor started.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Learner, MembershipRefusal, NodeId, NodeInfo, next_voter};

/// The membership according to the leader's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberSet {
    /// The voter set. During joint consensus, the old and the new set, each of which needs a
    /// majority.
    pub voters: Vec<BTreeSet<NodeId>>,
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// Whether this membership is committed. No further change may start until it is.
    pub is_committed: bool,
}

impl MemberSet {
    /// The members whose admission is committed. That includes every voter, because a voter was a
    /// committed learner first.
    pub fn admitted(&self) -> impl Iterator<Item = NodeId> {
        let votes = |node: &NodeId| self.voters.iter().any(|set| set.contains(node));
        self.nodes.keys().copied().filter(move |node| self.is_committed || votes(node))
    }
}

/// The desired outcome of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// No voter change is in progress (no joint consensus).
    Settled,
    Member {
        node: NodeId,
        info: NodeInfo,
    },
    /// The node's address is updated to `info`. Unlike [`Goal::Member`], this goal does not re-add
    /// a node that was removed.
    Moved {
        node: NodeId,
        info: NodeInfo,
    },
    Voter(NodeId),
    /// The node is no longer a member.
    Gone(NodeId),
}

/// The leader's next action towards a `Goal`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The goal has been reached.
    Done,
    /// Wait until the previous membership change is committed.
    Wait,
    /// Leave joint consensus, which completes a voter change. The nodes in `leaving` stop being
    /// members.
    Finish {
        leaving: Vec<NodeId>,
    },
    /// Enter joint consensus to promote this learner to voter.
    Promote(NodeId),
    /// Enter joint consensus to remove this voter.
    Demote(NodeId),
    Put {
        node: NodeId,
        info: NodeInfo,
    },
    /// Remove this learner from the membership.
    Drop(NodeId),
}

/// Returns the next step towards `goal`.
///
/// A voter change in joint consensus is always completed, never rolled back: the leader was elected
/// by both voter sets, and the final membership needs only the new one.
///
/// # Errors
/// [`MembershipRefusal::LastVoter`].
pub fn next_step(member_set: &MemberSet, goal: &Goal) -> Result<Step, MembershipRefusal> {
    if !member_set.is_committed {
        return Ok(Step::Wait);
    }
    let is_reached = match goal {
        Goal::Settled => member_set.voters.len() <= 1,
        Goal::Member { node, info } => member_set.nodes.get(node) == Some(info),
        Goal::Moved { node, info } => member_set.nodes.get(node).is_none_or(|known| known == info),
        // Count the goal as reached if the node was removed meanwhile: there is nothing to promote.
        Goal::Voter(node) => {
            !member_set.nodes.contains_key(node)
                || member_set.voters.iter().all(|set| set.contains(node))
        }
        Goal::Gone(node) => !member_set.nodes.contains_key(node),
    };
    if is_reached {
        return Ok(Step::Done);
    }
    if let [before @ .., new_voters] = &*member_set.voters
        && !before.is_empty()
    {
        let leaving: BTreeSet<_> = before.iter().flatten().copied().collect();
        return Ok(Step::Finish { leaving: leaving.difference(new_voters).copied().collect() });
    }
    Ok(match goal {
        Goal::Settled => Step::Done,
        Goal::Member { node, info } | Goal::Moved { node, info } => {
            Step::Put { node: *node, info: info.clone() }
        }
        Goal::Voter(node) => Step::Promote(*node),
        Goal::Gone(node) if !member_set.voters.iter().any(|set| set.contains(node)) => {
            Step::Drop(*node)
        }
        Goal::Gone(node) if member_set.voters.iter().any(|set| set.len() == 1) => {
            let name = member_set.nodes.get(node).map(|info| info.name.clone()).unwrap_or_default();
            return Err(MembershipRefusal::LastVoter { name });
        }
        Goal::Gone(node) => Step::Demote(*node),
    })
}

/// The membership change that the leader should start on its own: completing a voter change, or
/// promoting a learner.
#[must_use]
pub fn due(member_set: &MemberSet, voters_max: usize, learners: &[Learner]) -> Option<Goal> {
    match &*member_set.voters {
        // Start nothing while a membership change is uncommitted. The task that proposed that
        // change is still waiting for it and will continue it.
        _ if !member_set.is_committed => None,
        [voters] => next_voter(voters.len(), voters_max, learners).map(Goal::Voter),
        [] => None,
        _ => Some(Goal::Settled),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(node: NodeId) -> NodeInfo {
        NodeInfo { name: format!("n{node}@a"), addr: format!("a:{node}"), instance: [0; 16] }
    }

    fn member_set(nodes: &[NodeId], voters: &[&[NodeId]]) -> MemberSet {
        MemberSet {
            voters: voters.iter().map(|set| set.iter().copied().collect()).collect(),
            nodes: nodes.iter().map(|node| (*node, info(*node))).collect(),
            is_committed: true,
        }
    }

    /// Applies `step` to `member_set` as Raft would.
    fn take(member_set: &mut MemberSet, step: &Step) {
        let mut voters = member_set.voters.last().cloned().unwrap();
        match step {
            Step::Done | Step::Wait => return,
            Step::Finish { leaving } => {
                member_set.voters = vec![voters];
                member_set.nodes.retain(|node, _| !leaving.contains(node));
                return;
            }
            Step::Promote(node) => drop(voters.insert(*node)),
            Step::Demote(node) => drop(voters.remove(node)),
            Step::Put { node, info } => return drop(member_set.nodes.insert(*node, info.clone())),
            Step::Drop(node) => return drop(member_set.nodes.remove(node)),
        }
        member_set.voters.push(voters);
    }

    /// Applies steps until `goal` is reached, and returns them.
    fn steps(member_set: &mut MemberSet, goal: &Goal) -> Vec<Step> {
        let mut steps = Vec::new();
        loop {
            match next_step(member_set, goal).unwrap() {
                Step::Done => return steps,
                step => {
                    assert!(steps.len() < 5, "{steps:?}");
                    take(member_set, &step);
                    steps.push(step);
                }
            }
        }
    }

    #[test]
    fn promotion_and_voter_removal_each_take_two_steps() {
        let mut members = member_set(&[1, 2, 3], &[&[1, 2]]);
        let finish = |leaving: &[NodeId]| Step::Finish { leaving: leaving.to_vec() };
        assert_eq!(steps(&mut members, &Goal::Voter(3)), [Step::Promote(3), finish(&[])]);
        assert_eq!(members, member_set(&[1, 2, 3], &[&[1, 2, 3]]));
        assert_eq!(steps(&mut members, &Goal::Gone(2)), [Step::Demote(2), finish(&[2])]);
        assert_eq!(members, member_set(&[1, 3], &[&[1, 3]]));
    }

    #[test]
    fn new_leader_completes_an_unfinished_voter_change() {
        let learners = [Learner { id: 5, lag: Some(0), answers: true, is_announced: true }];
        let promotion = member_set(&[1, 2, 3, 5], &[&[1, 2], &[1, 2, 3]]);
        let removal = member_set(&[1, 2, 3, 5], &[&[1, 2, 3], &[1, 2]]);
        let ends = [member_set(&[1, 2, 3, 5], &[&[1, 2, 3]]), member_set(&[1, 2, 5], &[&[1, 2]])];
        for (mut members, end) in [promotion, removal].into_iter().zip(ends) {
            assert_eq!(due(&members, 5, &learners), Some(Goal::Settled));
            steps(&mut members, &Goal::Settled);
            assert_eq!(members, end);
            assert_eq!(due(&members, 5, &learners), Some(Goal::Voter(5)), "promotions come next");
        }
    }

    #[test]
    fn unfinished_voter_change_completes_before_the_next_change_starts() {
        let mut members = member_set(&[1, 2, 3, 4], &[&[1, 2, 3], &[1, 2]]);
        steps(&mut members, &Goal::Voter(4));
        assert_eq!(members, member_set(&[1, 2, 4], &[&[1, 2, 4]]));
        let mut members = member_set(&[1, 2, 3], &[&[1, 2, 3], &[1, 2]]);
        steps(&mut members, &Goal::Gone(3));
        assert_eq!(members, member_set(&[1, 2], &[&[1, 2]]), "retried on the next leader");
    }

    #[test]
    fn every_change_waits_while_the_current_membership_is_uncommitted() {
        let uncommitted = |voters| MemberSet { is_committed: false, ..member_set(&[1, 2], voters) };
        let learners = [Learner { id: 2, lag: Some(0), answers: true, is_announced: true }];
        for members in [uncommitted(&[&[1]]), uncommitted(&[&[1], &[1, 2]])] {
            assert_eq!(due(&members, 5, &learners), None);
            for goal in [Goal::Settled, Goal::Gone(3), Goal::Member { node: 2, info: info(2) }] {
                assert_eq!(next_step(&members, &goal), Ok(Step::Wait));
            }
        }
    }

    #[test]
    fn admission_address_change_and_learner_removal_take_one_step() {
        let mut members = member_set(&[1], &[&[1]]);
        let moved = NodeInfo { addr: "b:1".into(), ..info(2) };
        for info in [info(2), moved] {
            let goal = Goal::Member { node: 2, info: info.clone() };
            assert_eq!(steps(&mut members, &goal), [Step::Put { node: 2, info }]);
            assert_eq!(steps(&mut members, &goal), [], "asked again");
        }
        assert_eq!(steps(&mut members, &Goal::Gone(2)), [Step::Drop(2)]);
        assert_eq!(steps(&mut members, &Goal::Voter(2)), [], "removed before its promotion");
    }

    #[test]
    fn address_change_does_not_undo_a_pending_or_completed_removal() {
        let info = NodeInfo { addr: "b:1".into(), ..info(3) };
        let goal = Goal::Moved { node: 3, info: info.clone() };
        let mut members = member_set(&[1, 2, 3], &[&[1, 2, 3]]);
        assert_eq!(steps(&mut members, &goal), [Step::Put { node: 3, info }]);
        let mut members = member_set(&[1, 2, 3], &[&[1, 2, 3], &[1, 2]]);
        assert_eq!(steps(&mut members, &goal), [Step::Finish { leaving: vec![3] }]);
        assert_eq!(steps(&mut members, &goal), []);
    }

    #[test]
    fn last_voter_cannot_be_removed_even_during_a_voter_change() {
        let refused = |members: &MemberSet| {
            matches!(next_step(members, &Goal::Gone(1)), Err(MembershipRefusal::LastVoter { .. }))
        };
        assert!(refused(&member_set(&[1, 2], &[&[1]])));
        let mut members = member_set(&[1, 2], &[&[1, 2], &[1]]);
        let step = next_step(&members, &Goal::Gone(1)).unwrap();
        take(&mut members, &step);
        assert!(refused(&members));
    }

    #[test]
    fn unreachable_learner_is_not_promoted() {
        let members = member_set(&[1, 2, 3], &[&[1]]);
        let learner = |id, answers| Learner { id, lag: Some(id), answers, is_announced: true };
        let learners = [learner(2, false), learner(3, true)];
        assert_eq!(due(&members, 5, &learners), Some(Goal::Voter(3)));
        assert_eq!(
            due(&members, 5, &learners[..1]),
            None,
            "promoting a dead learner would lose the quorum"
        );
        assert_eq!(due(&members, 1, &learners), None);
    }
}
