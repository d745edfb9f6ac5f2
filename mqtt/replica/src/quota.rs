//! Bounds the number of homes. A home counts against the node that opened it, wherever it is served,
//! so a move or a failover makes no room for another.

use spanmq_state::{Home, NodeId};

/// A cluster may open at least this many homes, so that a single node can share its load evenly
/// with one, two, three, five or eleven others.
const CLUSTER_HOMES: usize = 12;
/// The end of the name of a spare home.
pub const SPARE: &str = "/spare";

/// Whether a node opened this home for its clean sessions, while it served no other.
#[must_use]
pub fn is_spare(home: &Home) -> bool {
    home.name.ends_with(SPARE)
}

/// The homes that one node has, and may still open. The numbers leave out spare homes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// The homes that the node is the primary of, including those that are not ready yet.
    pub served: usize,
    /// How many more it may open.
    pub room: usize,
    /// False while another node serves this node's spare home.
    pub may_use_spare: bool,
}

impl Quota {
    /// The quota of the node with this ID and name. `per_node` is `session.homes_per_node`.
    pub fn of<'a>(
        (me, name): (NodeId, &str),
        per_node: usize,
        members: usize,
        homes: impl Iterator<Item = &'a Home>,
    ) -> Self {
        let (mut all, mut opened, mut served, mut may_use_spare) = (0, 0, 0, true);
        for home in homes {
            let (is_own, is_here) = (home.origin() == name, home.server == me);
            if is_spare(home) {
                may_use_spare &= is_here || !is_own;
            } else {
                all += 1;
                opened += usize::from(is_own);
                served += usize::from(is_here);
            }
        }
        let share = CLUSTER_HOMES.div_ceil(members.max(1));
        let limit = if per_node > 1 { per_node.max(share) } else { 1 };
        let in_cluster = (limit * members).saturating_sub(all);
        let room = limit.saturating_sub(opened.max(served)).min(in_cluster);
        Self { served, room, may_use_spare }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::tests::home;

    /// The quota of node 1, which is named `a`, given the name and primary of each further home.
    fn quota(per_node: usize, members: usize, further: &[(&str, NodeId)]) -> Quota {
        let named = |&(name, node): &(&str, _)| Home { name: name.into(), ..home(0, &[node]) };
        let homes: Vec<_> = further.iter().chain(&[("a", 1)]).map(named).collect();
        Quota::of((1, "a"), per_node, members, homes.iter())
    }

    #[test]
    fn small_cluster_may_open_more_homes_per_node_unless_it_is_limited_to_one() {
        let room = |per_node, members| quota(per_node, members, &[]).room;
        assert_eq!([room(4, 1), room(4, 2), room(4, 6), room(1, 1)], [11, 5, 3, 0]);
    }

    #[test]
    fn homes_that_have_moved_away_still_count() {
        assert_eq!(quota(4, 3, &[("a/2", 2), ("a/3", 3)]).room, 1);
    }

    #[test]
    fn cluster_above_the_bound_opens_only_one_spare_home_for_each_node() {
        assert_eq!(
            quota(4, 3, &[("b/2", 2); 120]),
            Quota { served: 1, room: 0, may_use_spare: true }
        );
        assert!(!quota(4, 3, &[("a/spare", 2)]).may_use_spare);
    }
}
