//! A first node that has lost its disk bootstraps a second cluster beside its own. The members of the old
//! one still dial it and say whom they expect: by that it knows.

use std::collections::BTreeSet;

use crate::{ClusterIdentity, NodeId, Stage};

/// Whether a member may say whom it expects where. One that lags may still expect a node that was
/// removed, and found a cluster of its own since. Of two voters none is removed without the other.
#[must_use]
pub fn is_current(has_lease: bool, voters: &BTreeSet<NodeId>, me: NodeId) -> bool {
    has_lease || voters.len() == 2 && voters.contains(&me)
}

/// Whether the cluster of a node is a second one, when a member of another cluster with its name
/// expects to find (`sought`) a member here. A node that joined its cluster, or goes on alone, does so
/// on the word of an operator, and one with the expected number still has the disk.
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
    fn a_founder_whose_name_has_another_number_in_an_older_cluster_has_lost_its_disk() {
        assert!(second_at(Stage::Bootstrapped, (1, "n1@a")));
        assert!(second_at(Stage::Bootstrapping, (1, "n1@a")));
    }

    #[test]
    fn a_cluster_that_expects_somebody_else_or_an_operator_has_spoken_for_changes_nothing() {
        assert!(!second_at(Stage::Bootstrapped, (1, "n2@a")), "this address was another node's");
        assert!(!second_at(Stage::Member, (1, "n1@a")), "it joined, or goes on alone");
        assert!(!second_at(Stage::Bootstrapped, ME), "it has its disk, and went on alone");
        assert!(!is_duplicate(None, ME, (1, "n1@a")));
    }

    #[test]
    fn who_may_have_missed_a_removal_does_not_speak_for_its_cluster() {
        let (two, three) = (BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3]));
        assert!(is_current(true, &three, 2));
        assert!(!is_current(false, &three, 2));
        assert!(is_current(false, &two, 2), "without it nobody was removed");
        assert!(!is_current(false, &two, 3));
    }
}
