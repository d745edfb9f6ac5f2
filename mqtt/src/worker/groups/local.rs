//! Decides which members the strategy `local` prefers: those that are connected to the same node as
//! the publisher.

use std::sync::Arc;

use spanmq_state::{MemberCount, NodeId, SharedGroup, subgroup};

/// The members among which a message's first recipient is chosen.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Preferred<'a> {
    /// None or all of the online members are connected to the publisher's node.
    All,
    Subgroup(&'a Arc<SharedGroup>),
    /// The members in these homes of this node. A cluster with older nodes has no subgroups.
    Homes(Vec<(NodeId, u32)>),
}

/// `node` is the name of the publisher's node.
pub(crate) fn preferred<'a>(
    group: &SharedGroup,
    subgroups: &'a [Arc<SharedGroup>],
    node: &str,
    is_served_here: impl Fn(NodeId) -> bool,
) -> Preferred<'a> {
    let online = |(_, count): &(NodeId, u32)| MemberCount::from(*count).online;
    if subgroups.is_empty() {
        let homes = group.members.iter().filter(|it| online(it) > 0 && is_served_here(it.0));
        let homes: Vec<_> = homes.copied().collect();
        return if homes.is_empty() { Preferred::All } else { Preferred::Homes(homes) };
    }
    let size = |group: &SharedGroup| group.members.iter().map(online).sum::<u32>();
    let local = subgroups.iter().find(|it| subgroup::node_of(&it.group) == Some(node));
    local.filter(|it| size(it) < size(group)).map_or(Preferred::All, Preferred::Subgroup)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(group: Arc<str>, members: &[(NodeId, u32)]) -> Arc<SharedGroup> {
        Arc::new(SharedGroup { group, filter: "t".into(), members: members.into() })
    }

    #[test]
    fn members_connected_to_the_publishers_node_are_preferred_whatever_their_home() {
        let on = |node, members| group(subgroup::name("g", node), members);
        let whole = group("g".into(), &[(1, 2), (2, 1)]);
        let apart = [on("n1", &[(1, 1), (2, 1)]), on("n2", &[(1, 1)])];
        assert_eq!(preferred(&whole, &apart, "n2", |_| false), Preferred::Subgroup(&apart[1]));
        assert_eq!(preferred(&whole, &apart, "n3", |home| home == 1), Preferred::All);
        assert_eq!(preferred(&whole, &[on("n1", &whole.members)], "n1", |_| true), Preferred::All);
    }

    #[test]
    fn without_subgroups_online_members_of_all_homes_of_the_node_are_preferred() {
        let offline = MemberCount { all: 1, online: 0 }.into();
        let whole = group("g".into(), &[(1, offline), (2, 1), (3, 3), (4, 1)]);
        let homes = Preferred::Homes(vec![(2, 1), (3, 3)]);
        assert_eq!(preferred(&whole, &[], "n1", |home| home < 4), homes);
        assert_eq!(preferred(&whole, &[], "n1", |home| home == 1), Preferred::All);
    }
}
