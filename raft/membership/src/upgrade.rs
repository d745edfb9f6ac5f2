//! Decides when a member may convert its data directory from an earlier cluster protocol: once a
//! majority of the voters speaks the new one. The others can then elect no leader and commit nothing.
//! Until then they may be serving, and the member must be able to return to them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::{MemberSet, NodeId};

/// How long a handshake counts. Its peer may have been given its old program back since.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(5);

/// What a handshake has shown about a node of this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sighting {
    OtherProtocol,
    Upgraded,
    /// It is upgraded and has a lease, which takes a majority. That majority counts even if this
    /// member's list of voters is outdated.
    UpgradedWithLease,
}

/// Which members of the cluster speak this node's protocol.
#[derive(Debug)]
pub struct UpgradeCensus {
    me: NodeId,
    members: MemberSet,
    /// The latest handshake with each member.
    sightings: BTreeMap<NodeId, (Instant, Sighting)>,
    has_met_lease_holder: bool,
}

impl UpgradeCensus {
    /// `members` is the latest membership in the data directory of the node `me`.
    #[must_use]
    pub fn new(me: NodeId, members: MemberSet) -> Self {
        Self { me, members, sightings: BTreeMap::new(), has_met_lease_holder: false }
    }

    /// Records a handshake with `node`.
    pub fn note(&mut self, now: Instant, node: NodeId, sighting: Sighting) {
        self.has_met_lease_holder |= sighting == Sighting::UpgradedWithLease;
        if self.members.nodes.contains_key(&node) {
            self.sightings.insert(node, (now, sighting));
        }
    }

    /// Whether a majority is upgraded; during a change of voters, one of the old and of the new set.
    #[must_use]
    pub fn has_majority(&self, now: Instant) -> bool {
        let is_upgraded = |node: &&NodeId| self.is_upgraded(now, **node) == Some(true);
        let mut sets = self.members.voters.iter();
        self.has_met_lease_holder
            || sets.all(|voters| voters.iter().filter(is_upgraded).count() * 2 > voters.len())
    }

    /// Why this node, which runs `version`, does not serve, and what to do.
    #[must_use]
    pub fn advice(&self, now: Instant, version: &str) -> String {
        let groups =
            [("upgraded", Some(true)), ("on another release", Some(false)), ("no answer", None)];
        let groups = groups.into_iter().filter_map(|(label, is_upgraded)| {
            let names = self.voter_names(|node| self.is_upgraded(now, node) == is_upgraded);
            (!names.is_empty()).then(|| format!("{label}: {}", names.join(", ")))
        });
        format!(
            "SpanMQ {version} cannot share a cluster with earlier releases, so this node leaves its \
             data folder unchanged until a majority of the voters runs it ({}). Finish the upgrade \
             with a full stop: stop the other nodes, install {version} and start them. Or give this \
             node its old program back. If the others are lost for good, use `spanmq cluster \
             recover --data-dir DIR`",
            Vec::from_iter(groups).join("; ")
        )
    }

    /// `None` if `node` has not answered lately.
    fn is_upgraded(&self, now: Instant, node: NodeId) -> Option<bool> {
        if node == self.me {
            return Some(true);
        }
        let (at, sighting) = self.sightings.get(&node)?;
        (now < *at + SIGHTING_LIFETIME).then_some(*sighting != Sighting::OtherProtocol)
    }

    fn voter_names(&self, is_wanted: impl Fn(NodeId) -> bool) -> Vec<&str> {
        let votes = |node: &NodeId| self.members.voters.iter().any(|set| set.contains(node));
        let wanted = self.members.nodes.iter().filter(|(id, _)| votes(id) && is_wanted(**id));
        let mut names = Vec::from_iter(wanted.map(|(_, info)| info.name.as_str()));
        names.sort_unstable();
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeInfo;

    /// The census of node 1 in a cluster of the nodes 1 to 6, of which these sets vote.
    fn census(voters: &[&[NodeId]]) -> UpgradeCensus {
        let node = |id| (id, NodeInfo { name: format!("n{id}"), ..NodeInfo::default() });
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes = (1..=6).map(node).collect();
        UpgradeCensus::new(1, MemberSet { voters, nodes, is_committed: true })
    }

    #[test]
    fn gate_opens_exactly_when_the_upgraded_voters_could_elect_a_leader() {
        let now = Instant::now();
        for (voters, upgraded, opens) in [
            (&[&[1][..]][..], &[][..], true),
            (&[&[1, 2]], &[], false),
            (&[&[1, 2]], &[2], true),
            (&[&[1, 2, 3]], &[4, 5, 6, 7], false),
            (&[&[1, 2, 3]], &[3], true),
            (&[&[1, 2, 3, 4]], &[2], false),
            (&[&[2, 3, 4]], &[2], false),
            (&[&[2, 3, 4]], &[2, 4], true),
            (&[&[1, 2, 3], &[1, 3, 4]], &[2], false),
            (&[&[1, 2, 3], &[1, 3, 4]], &[3], true),
        ] {
            let mut census = census(voters);
            (2..=6).for_each(|node| census.note(now, node, Sighting::OtherProtocol));
            upgraded.iter().for_each(|node| census.note(now, *node, Sighting::Upgraded));
            assert_eq!(census.has_majority(now), opens, "{voters:?} with {upgraded:?}");
        }
    }

    #[test]
    fn voters_that_were_upgraded_at_different_times_are_no_majority() {
        let (start, mut census) = (Instant::now(), census(&[&[1, 2, 3, 4, 5]]));
        let later = start + SIGHTING_LIFETIME;
        census.note(start, 2, Sighting::Upgraded);
        census.note(later, 3, Sighting::Upgraded);
        assert!(!census.has_majority(later), "node 2 is silent");
        census.note(later, 3, Sighting::OtherProtocol);
        census.note(later, 4, Sighting::Upgraded);
        assert!(!census.has_majority(later), "node 3 has its old program back");
    }

    #[test]
    fn lease_holder_proves_a_majority_that_this_node_does_not_know() {
        let (now, mut census) = (Instant::now(), census(&[&[1, 2, 3]]));
        census.note(now, 9, Sighting::UpgradedWithLease);
        assert!(census.has_majority(now));
    }

    #[test]
    fn advice_names_each_voter_with_its_state() {
        let (now, mut census) = (Instant::now(), census(&[&[1, 2, 3, 4]]));
        census.note(now, 3, Sighting::OtherProtocol);
        let advice = census.advice(now, "0.6.0");
        let voters = "(upgraded: n1; on another release: n3; no answer: n2, n4)";
        assert!(advice.contains(voters), "{advice}");
    }
}
