//! Which nodes should have copies of a home.

use std::sync::Arc;

use spanmq_state::{Home, NodeId};

/// A member of the cluster, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// The node's `node.zone` setting. A node without a zone shares its zone with no other node.
    pub zone: Option<Arc<str>>,
    /// Whether this node can reach it.
    pub is_up: bool,
    /// Whether it votes in Raft.
    pub is_voter: bool,
    /// Whether it has failed repeatedly, and should get only homes that no other node can serve.
    pub is_on_probation: bool,
    /// Whether it has stepped aside, so that nothing should wait for it.
    pub is_aside: bool,
}

/// What a node knows about the cluster when it decides about one home.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    pub me: NodeId,
    pub members: &'a [Member],
    /// How many copies a home should have if there are enough members.
    pub copies: usize,
    /// Whether the home has persistent sessions. One without any gains nothing from moving.
    /// The copied queue of an ended group member counts as one.
    pub has_sessions: bool,
    /// Whether this node holds its lease, and so can expect its proposals to be committed.
    pub has_lease: bool,
}

impl Facts<'_> {
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.members.iter().any(|it| it.node == node)
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.members.iter().any(|it| it.node == node && it.is_up)
    }

    /// Whether the voters that this node reaches are a majority. A lease outlasts that by seconds.
    pub(crate) fn reaches_majority(&self) -> bool {
        let voters = || self.members.iter().filter(|it| it.is_voter);
        voters().filter(|it| it.is_up).count() * 2 > voters().count()
    }

    pub(crate) fn is_on_probation(&self, node: NodeId) -> bool {
        self.members.iter().any(|it| it.node == node && it.is_on_probation)
    }

    pub(crate) fn is_aside(&self, node: NodeId) -> bool {
        self.members.iter().any(|it| it.node == node && it.is_aside)
    }

    /// Sorts nodes by a home's preference for them. Each home has its own order, so the copies of
    /// one node's homes, and with them its load after a failure, go to all other nodes.
    pub(crate) fn rank(&self, home: NodeId, node: NodeId) -> u64 {
        // First homes follow the ring of node IDs, which gives each node the same number of their
        // copies.
        if self.is_member(home) {
            return node.wrapping_sub(home);
        }
        // Rendezvous hashing, with the finalizer of SplitMix64: a join or a removal changes only
        // the copies that the node gains or had.
        let mut hash = home.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ node;
        hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^ hash >> 31
    }

    /// Chooses the usable members that should hold a copy: the primary and the node that the home is
    /// moving to, even if that makes one copy too many, and then the home's preferred nodes in the
    /// zones with the fewest copies.
    pub fn place(
        &self,
        home: &Home,
        moving_to: Option<NodeId>,
        is_usable: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        // A node mirrors its first home, so that the home can return to it at once.
        let is_fixed = |node| {
            node == home.server || Some(node) == moving_to || node == home.id && self.copies > 1
        };
        let usable = self.members.iter().filter(|it| is_usable(it.node));
        let (mut chosen, mut left): (Vec<_>, Vec<_>) = usable.partition(|it| is_fixed(it.node));
        while chosen.len() < self.copies {
            let order = |at: &usize| {
                let it = left[*at];
                let beside =
                    chosen.iter().filter(|other| it.zone.is_some() && other.zone == it.zone);
                (beside.count(), self.rank(home.id, it.node))
            };
            let Some(best) = (0..left.len()).min_by_key(order) else { break };
            chosen.push(left.swap_remove(best));
        }
        chosen.iter().map(|it| it.node).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use spanmq_state::Replica;

    use super::*;

    /// One reachable member for each character, which is its zone. Their IDs start at 1.
    pub(crate) fn members(zones: &str) -> Vec<Member> {
        let zone = |name: char| (name != '-').then(|| name.to_string().into());
        let member = |(node, name)| Member {
            node,
            zone: zone(name),
            is_up: true,
            is_voter: true,
            is_on_probation: false,
            is_aside: false,
        };
        (1..).zip(zones.chars()).map(member).collect()
    }

    pub(crate) fn facts(me: NodeId, members: &[Member], copies: usize) -> Facts<'_> {
        Facts { me, members, copies, has_sessions: true, has_lease: true }
    }

    /// A home whose primary is the first of `nodes`. All its copies have run 0.
    pub(crate) fn home(id: NodeId, nodes: &[NodeId]) -> Home {
        let in_sync = nodes.iter().map(|node| Replica { node: *node, run: 0 }).collect();
        Home { id, name: "".into(), number: 0, version: 1, epoch: 1, server: nodes[0], in_sync }
    }

    fn place(id: NodeId, primary: NodeId, zones: &str, copies: usize) -> Vec<NodeId> {
        facts(primary, &members(zones), copies).place(&home(id, &[primary]), None, |_| true)
    }

    #[test]
    fn copies_of_first_homes_are_spread_evenly_across_nodes() {
        let all: Vec<_> = (1..=7).flat_map(|home| place(home, home, "-------", 3)).collect();
        assert!((1..=7).all(|node| all.iter().filter(|it| **it == node).count() == 3), "{all:?}");
    }

    #[test]
    fn mirrors_of_the_later_homes_of_one_node_are_on_all_other_nodes() {
        let all: Vec<_> = (100..600).flat_map(|home| place(home, 1, "------", 3)).collect();
        for node in 2..=6 {
            let count = all.iter().filter(|it| **it == node).count();
            assert!((160..240).contains(&count), "node {node} has {count} of 1,000 mirrors");
        }
    }

    #[test]
    fn join_moves_copies_of_later_homes_only_to_the_new_node() {
        for home in 100..200 {
            let before = place(home, 1, "-----", 3);
            assert!(place(home, 1, "------", 3).iter().all(|it| *it == 6 || before.contains(it)));
        }
    }

    #[test]
    fn copies_go_to_different_zones_where_possible() {
        assert_eq!(place(1, 1, "aabbcc", 3), [1, 3, 5]);
        assert_eq!(place(1, 1, "aaab", 3), [1, 4, 2]);
        assert_eq!(place(1, 1, "aa", 3), [1, 2]);
    }

    #[test]
    fn node_mirrors_its_first_home_unless_homes_have_one_copy() {
        assert!(place(1, 3, "-----", 3).contains(&1));
        assert_eq!(place(1, 3, "-----", 1), [3]);
    }
}
