//! Decides which members the strategy `local` prefers: those that are connected to the same node as
//! the publisher.

use std::sync::Arc;

use spanmq_state::{MemberCount, NodeId, SharedGroup, subgroup};

/// The subgroup of the publisher's `node`, in which a message's first recipient is chosen. `None` if it
/// has none or all of the group's online members.
pub(crate) fn preferred<'a>(
    group: &SharedGroup,
    subgroups: &'a [Arc<SharedGroup>],
    node: &str,
) -> Option<&'a Arc<SharedGroup>> {
    let online = |(_, count): &(NodeId, u32)| MemberCount::from(*count).online;
    let size = |group: &SharedGroup| group.members.iter().map(online).sum::<u32>();
    let local = subgroups.iter().find(|it| subgroup::node_of(&it.group) == Some(node));
    local.filter(|it| size(it) < size(group))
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
        assert_eq!(preferred(&whole, &apart, "n2"), Some(&apart[1]));
        assert_eq!(preferred(&whole, &apart, "n3"), None);
        assert_eq!(preferred(&whole, &[on("n1", &whole.members)], "n1"), None);
    }
}
