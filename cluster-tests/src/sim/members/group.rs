//! A model of a Raft group's committed membership.

use std::collections::{BTreeMap, BTreeSet};

use spanmq_membership::{JoinRequest, Learner, MembershipRefusal, NodeId, NodeInfo};

/// The same limit on voters as in the broker.
const VOTERS_MAX: usize = 5;

pub(super) type ClusterId = [u8; 16];

/// The committed members and voters of one cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Group {
    pub(super) members: BTreeMap<NodeId, NodeInfo>,
    pub(super) voters: BTreeSet<NodeId>,
}

impl Group {
    pub(super) fn of(founder: NodeId, info: NodeInfo) -> Self {
        Self { members: BTreeMap::from([(founder, info)]), voters: BTreeSet::from([founder]) }
    }

    /// Whether the voters for which `answers` returns true form a majority.
    pub(super) fn has_quorum(&self, answers: impl Fn(NodeId) -> bool) -> bool {
        self.voters.iter().filter(|id| answers(**id)).count() > self.voters.len() / 2
    }

    /// Makes the leader's decision on a join request, and adds the node if it is admitted.
    pub(super) fn admit(&mut self, request: &JoinRequest) -> Result<(), MembershipRefusal> {
        spanmq_membership::admit(&self.members, request)?;
        self.members.insert(request.node, request.info.clone());
        Ok(())
    }

    /// Removes a member. Returns false and changes nothing if it is the last voter.
    pub(super) fn remove(&mut self, id: NodeId) -> bool {
        let is_last = self.voters.len() == 1 && self.voters.contains(&id);
        if !is_last {
            self.members.remove(&id);
            self.voters.remove(&id);
        }
        !is_last
    }

    /// Promotes at most one caught-up learner to voter.
    pub(super) fn promote(&mut self, caught_up: impl Fn(NodeId) -> bool) {
        let learners = self.members.keys().filter(|id| !self.voters.contains(id));
        let learner = |id: &NodeId| {
            let answers = caught_up(*id);
            Learner { id: *id, lag: answers.then_some(0), answers, is_announced: true }
        };
        let learners: Vec<_> = learners.map(learner).collect();
        self.voters.extend(spanmq_membership::next_voter(self.voters.len(), VOTERS_MAX, &learners));
    }
}
