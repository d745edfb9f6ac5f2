//! Detects a duplicate cluster. A first node that has lost its disk bootstraps a second cluster
//! next to its original one. Members of the original cluster still dial it and state which node
//! they expect, which reveals the mistake.

use std::collections::BTreeSet;

use crate::{ClusterIdentity, NodeId, Stage};

/// Whether this member's knowledge of the membership is recent enough to tell a dialled node which
/// node ID it expects at that address. A lagging member may still expect a node that was removed
/// and has since bootstrapped its own cluster. Normally the member needs a lease; if it is one of
/// only two voters it does not, because no removal can commit without it.
#[must_use]
pub fn is_current(has_lease: bool, voters: &BTreeSet<NodeId>, me: NodeId) -> bool {
    has_lease || voters.len() == 2 && voters.contains(&me)
}

/// Whether this node bootstrapped a second cluster by mistake after losing its disk, given that a
/// member of another cluster with the same name expects the node `sought` at this address. False if
/// this node joined its cluster or was recovered, because an operator chose that. Also false if it
/// has the expected node ID, because it then still has its disk.
#[must_use]
pub fn is_duplicate(
    cluster: Option<&ClusterIdentity>,
    me: (NodeId, &str),
    sought: (NodeId, &str),
) -> bool {
    let stage = cluster.map(|cluster| cluster.stage);
    matches!(stage, Some(Stage::Bootstrapping | Stage::Bootstrapped))
        && me.1 == sought.1
        && me.0 != sought.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: (NodeId, &str) = (7, "n1@a");

    fn second_at(stage: Stage, sought: (NodeId, &str)) -> bool {
        let cluster = ClusterIdentity { id: [1; 16], name: "east".into(), stage };
        is_duplicate(Some(&cluster), ME, sought)
    }

    #[test]
    fn new_cluster_is_a_duplicate_if_a_peer_expects_the_same_node_name_with_another_id() {
        assert!(second_at(Stage::Bootstrapped, (1, "n1@a")));
        assert!(second_at(Stage::Bootstrapping, (1, "n1@a")));
    }

    #[test]
    fn cluster_is_no_duplicate_if_node_joined_kept_its_id_or_has_another_name() {
        assert!(!second_at(Stage::Bootstrapped, (1, "n2@a")), "this address was another node's");
        assert!(!second_at(Stage::Member, (1, "n1@a")), "it joined, or was recovered");
        assert!(!second_at(Stage::Bootstrapped, ME), "same node ID, so the disk is intact");
        assert!(!is_duplicate(None, ME, (1, "n1@a")));
    }

    #[test]
    fn membership_view_is_outdated_if_the_member_may_have_missed_a_removal() {
        let (two, three) = (BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3]));
        assert!(is_current(true, &three, 2));
        assert!(!is_current(false, &three, 2));
        assert!(is_current(false, &two, 2), "a removal needs both voters");
        assert!(!is_current(false, &two, 3));
    }
}
