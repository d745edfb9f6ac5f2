//! A *subgroup* is the part of a shared group that is connected to one node, whatever the homes of
//! its members. The strategy `local` routes to it as to a group of its own (decision 43).

use std::sync::Arc;

use crate::route_entry::{RouteEntry, SharedGroup};

/// Separates the group from the node in a subgroup's name. MQTT forbids it in a group's name, and it
/// sorts the subgroups directly after their group.
const SEPARATOR: char = '\0';

/// The name of the subgroup of `group` on the node with the name `node`.
#[must_use]
pub fn name(group: &str, node: &str) -> Arc<str> {
    format!("{group}{SEPARATOR}{node}").into()
}

/// The group of a subgroup. The name of a group is returned as it is.
#[must_use]
pub fn group_of(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(group, _)| group)
}

/// The node of a subgroup, or `None` for a group.
#[must_use]
pub fn node_of(name: &str) -> Option<&str> {
    name.split_once(SEPARATOR).map(|(_, node)| node)
}

/// Splits the groups that match a topic into each group and its subgroups.
#[inline]
pub fn by_group(
    matched: &[Arc<SharedGroup>],
) -> impl Iterator<Item = (&Arc<SharedGroup>, &[Arc<SharedGroup>])> {
    let is_same = |one: &Arc<SharedGroup>, next: &Arc<SharedGroup>| {
        let group = next.group.split_once(SEPARATOR);
        group.is_some_and(|(group, _)| group == group_of(&one.group) && one.filter == next.filter)
    };
    matched.chunk_by(is_same).filter_map(<[_]>::split_first)
}

impl RouteEntry {
    /// The shared groups that clients have subscribed to, without their subgroups.
    pub fn whole_groups(&self) -> impl Iterator<Item = &Arc<SharedGroup>> {
        self.groups().iter().filter(|it| node_of(&it.group).is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subgroups_follow_their_group_and_are_hidden_from_lists() {
        let names = [name("g", "n2"), "g!".into(), "g".into(), name("g", "n1")];
        let add = |entry: RouteEntry, name| entry.with_members(name, &"t".into(), 1, 1);
        let entry = names.iter().fold(RouteEntry::default(), add);
        let found = by_group(entry.groups()).map(|(it, subgroups)| (&*it.group, subgroups.len()));
        assert_eq!(Vec::from_iter(found), [("g", 2), ("g!", 0)]);
        assert_eq!(Vec::from_iter(entry.whole_groups().map(|it| &*it.group)), ["g", "g!"]);
    }
}
