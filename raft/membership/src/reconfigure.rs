//! How the members change: one committed step after the other, each decided by what is committed, so
//! that any leader goes on where the one before it has stopped.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Learner, MembershipRefusal, NodeId, NodeInfo, next_voter};

/// The members as the leader has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberSet {
    /// Who votes. While that changes, the voters of before and those to come, each of whom decide.
    pub voters: Vec<BTreeSet<NodeId>>,
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// Whether a majority has it. Until then nothing else can be changed.
    pub is_committed: bool,
}

impl MemberSet {
    /// The members whose admission can no longer be taken back. A voter was a committed learner first.
    pub fn admitted(&self) -> impl Iterator<Item = NodeId> {
        let votes = |node: &NodeId| self.voters.iter().any(|set| set.contains(node));
        self.nodes.keys().copied().filter(move |node| self.is_committed || votes(node))
    }
}

/// What is to come about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// No change of voters is half done.
    Settled,
    Member {
        node: NodeId,
        info: NodeInfo,
    },
    /// A member is at this address. Unlike [`Goal::Member`], this does not undo a removal.
    Moved {
        node: NodeId,
        info: NodeInfo,
    },
    Voter(NodeId),
    /// It is no member any more.
    Gone(NodeId),
}

/// What the leader does next for a wish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing: it has come about.
    Done,
    /// Nothing, until a majority has the step before.
    Wait,
    /// The second half of a change of voters. Those `leaving` are members no more after it.
    Finish {
        leaving: Vec<NodeId>,
    },
    /// The first half, for a learner.
    Promote(NodeId),
    /// The first half, for a voter that is to go.
    Demote(NodeId),
    Put {
        node: NodeId,
        info: NodeInfo,
    },
    /// A learner goes.
    Drop(NodeId),
}

/// What brings `goal` nearer.
///
/// A half-done change is always finished, never taken back: the leader was elected by both sets of
/// voters, and the end needs only one of them.
///
/// # Errors
/// [`MembershipRefusal::LastVoter`].
pub fn next_step(member_set: &MemberSet, goal: &Goal) -> Result<Step, MembershipRefusal> {
    if !member_set.is_committed {
        return Ok(Step::Wait);
    }
    let has_come = match goal {
        Goal::Settled => member_set.voters.len() <= 1,
        Goal::Member { node, info } => member_set.nodes.get(node) == Some(info),
        Goal::Moved { node, info } => member_set.nodes.get(node).is_none_or(|known| known == info),
        // Who was removed meanwhile needs no vote.
        Goal::Voter(node) => {
            !member_set.nodes.contains_key(node)
                || member_set.voters.iter().all(|set| set.contains(node))
        }
        Goal::Gone(node) => !member_set.nodes.contains_key(node),
    };
    if has_come {
        return Ok(Step::Done);
    }
    if let [before @ .., to_come] = &*member_set.voters
        && !before.is_empty()
    {
        let leaving: BTreeSet<_> = before.iter().flatten().copied().collect();
        return Ok(Step::Finish { leaving: leaving.difference(to_come).copied().collect() });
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

/// What the leader has to bring about without being asked.
#[must_use]
pub fn due(member_set: &MemberSet, voters_max: usize, learners: &[Learner]) -> Option<Goal> {
    match &*member_set.voters {
        // Whoever has begun something waits for it.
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

    /// What Raft makes of a step.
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

    /// The steps until the wish has come about.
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
    fn a_learner_comes_to_vote_and_a_voter_goes_in_two_steps() {
        let mut members = member_set(&[1, 2, 3], &[&[1, 2]]);
        let finish = |leaving: &[NodeId]| Step::Finish { leaving: leaving.to_vec() };
        assert_eq!(steps(&mut members, &Goal::Voter(3)), [Step::Promote(3), finish(&[])]);
        assert_eq!(members, member_set(&[1, 2, 3], &[&[1, 2, 3]]));
        assert_eq!(steps(&mut members, &Goal::Gone(2)), [Step::Demote(2), finish(&[2])]);
        assert_eq!(members, member_set(&[1, 3], &[&[1, 3]]));
    }

    #[test]
    fn the_next_leader_finishes_what_the_one_before_it_has_begun() {
        let learners = [Learner { id: 5, lag: Some(0), answers: true }];
        let promotion = member_set(&[1, 2, 3, 5], &[&[1, 2], &[1, 2, 3]]);
        let removal = member_set(&[1, 2, 3, 5], &[&[1, 2, 3], &[1, 2]]);
        let ends = [member_set(&[1, 2, 3, 5], &[&[1, 2, 3]]), member_set(&[1, 2, 5], &[&[1, 2]])];
        for (mut members, end) in [promotion, removal].into_iter().zip(ends) {
            assert_eq!(due(&members, 5, &learners), Some(Goal::Settled));
            steps(&mut members, &Goal::Settled);
            assert_eq!(members, end);
            assert_eq!(due(&members, 5, &learners), Some(Goal::Voter(5)), "others come after it");
        }
    }

    #[test]
    fn another_wish_comes_behind_a_change_that_is_half_done() {
        let mut members = member_set(&[1, 2, 3, 4], &[&[1, 2, 3], &[1, 2]]);
        steps(&mut members, &Goal::Voter(4));
        assert_eq!(members, member_set(&[1, 2, 4], &[&[1, 2, 4]]));
        let mut members = member_set(&[1, 2, 3], &[&[1, 2, 3], &[1, 2]]);
        steps(&mut members, &Goal::Gone(3));
        assert_eq!(members, member_set(&[1, 2], &[&[1, 2]]), "asked again of the next leader");
    }

    #[test]
    fn what_no_majority_has_is_neither_built_on_nor_called_done() {
        let uncommitted = |voters| MemberSet { is_committed: false, ..member_set(&[1, 2], voters) };
        let learners = [Learner { id: 2, lag: Some(0), answers: true }];
        for members in [uncommitted(&[&[1]]), uncommitted(&[&[1], &[1, 2]])] {
            assert_eq!(due(&members, 5, &learners), None);
            for goal in [Goal::Settled, Goal::Gone(3), Goal::Member { node: 2, info: info(2) }] {
                assert_eq!(next_step(&members, &goal), Ok(Step::Wait));
            }
        }
    }

    #[test]
    fn a_member_is_let_in_and_moves_and_a_learner_goes_in_one_step() {
        let mut members = member_set(&[1], &[&[1]]);
        let moved = NodeInfo { addr: "b:1".into(), ..info(2) };
        for info in [info(2), moved] {
            let goal = Goal::Member { node: 2, info: info.clone() };
            assert_eq!(steps(&mut members, &goal), [Step::Put { node: 2, info }]);
            assert_eq!(steps(&mut members, &goal), [], "asked again");
        }
        assert_eq!(steps(&mut members, &Goal::Gone(2)), [Step::Drop(2)]);
        assert_eq!(steps(&mut members, &Goal::Voter(2)), [], "it went before it could vote");
    }

    #[test]
    fn a_move_does_not_undo_a_removal_that_is_done_or_half_done() {
        let info = NodeInfo { addr: "b:1".into(), ..info(3) };
        let goal = Goal::Moved { node: 3, info: info.clone() };
        let mut members = member_set(&[1, 2, 3], &[&[1, 2, 3]]);
        assert_eq!(steps(&mut members, &goal), [Step::Put { node: 3, info }]);
        let mut members = member_set(&[1, 2, 3], &[&[1, 2, 3], &[1, 2]]);
        assert_eq!(steps(&mut members, &goal), [Step::Finish { leaving: vec![3] }]);
        assert_eq!(steps(&mut members, &goal), []);
    }

    #[test]
    fn the_last_voter_stays_also_when_the_other_one_is_on_its_way_out() {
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
    fn a_learner_that_has_died_does_not_come_to_vote() {
        let members = member_set(&[1, 2, 3], &[&[1]]);
        let learner = |id, answers| Learner { id, lag: Some(id), answers };
        let learners = [learner(2, false), learner(3, true)];
        assert_eq!(due(&members, 5, &learners), Some(Goal::Voter(3)));
        assert_eq!(
            due(&members, 5, &learners[..1]),
            None,
            "one voter more than live could not decide"
        );
        assert_eq!(due(&members, 1, &learners), None);
    }
}
