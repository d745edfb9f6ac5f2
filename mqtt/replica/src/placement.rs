//! Which nodes should have copies of a home.

use std::sync::Arc;

use spanmq_state::NodeId;

/// A node that could hold a copy of a home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    /// The node's `node.zone` setting. A node without a zone shares its zone with no other node.
    pub zone: Option<Arc<str>>,
}

/// Chooses up to `copies` nodes: the primary, the home's own node, then the nodes that follow it in
/// the ring of node IDs, preferring the zones with the fewest copies. Without zones, all nodes get
/// the same number of copies.
#[must_use]
pub fn place(
    home: NodeId,
    primary: NodeId,
    candidates: &[Candidate],
    copies: usize,
) -> Vec<NodeId> {
    // Always choose the primary and the node whose sessions the home holds, even if that exceeds
    // `copies`, so that the latter can become the primary again.
    let (mut chosen, mut left): (Vec<_>, Vec<_>) =
        candidates.iter().partition(|it| it.node == primary || it.node == home);
    while chosen.len() < copies {
        let rank = |at: &usize| {
            let it = left[*at];
            let beside = chosen.iter().filter(|other| it.zone.is_some() && other.zone == it.zone);
            (beside.count(), it.node.wrapping_sub(home))
        };
        let Some(best) = (0..left.len()).min_by_key(rank) else { break };
        chosen.push(left.swap_remove(best));
    }
    chosen.iter().map(|it| it.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(zones: &str) -> Vec<Candidate> {
        let zone = |name: char| (name != '-').then(|| name.to_string().into());
        (1..).zip(zones.chars()).map(|(node, name)| Candidate { node, zone: zone(name) }).collect()
    }

    #[test]
    fn copies_are_spread_evenly_across_nodes() {
        let all: Vec<_> =
            (1..=7).flat_map(|home| place(home, home, &nodes("-------"), 3)).collect();
        assert!((1..=7).all(|node| all.iter().filter(|it| **it == node).count() == 3), "{all:?}");
    }

    #[test]
    fn copies_go_to_different_zones_where_possible() {
        assert_eq!(place(1, 1, &nodes("aabbcc"), 3), [1, 3, 5]);
        assert_eq!(place(1, 1, &nodes("aaab"), 3), [1, 4, 2]);
        assert_eq!(place(1, 1, &nodes("aa"), 3), [1, 2]);
    }

    #[test]
    fn node_gets_a_copy_of_its_own_home_even_while_another_node_is_primary() {
        assert_eq!(place(1, 3, &nodes("---"), 1), [1, 3]);
    }
}
