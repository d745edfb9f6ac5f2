//! The members that a shared group has on one worker, and the choice among them.

use std::borrow::Cow;
use std::sync::Arc;

use spanmq_session::{Message, SharedPicker, SubscriptionOptions};
use spanmq_state::subgroup;
use spanmq_topic::SharedFilter;

use super::node_routes::RouteOp;

pub(super) struct Group {
    /// The group's name and filter. Each worker has its own copy, to avoid contention on the
    /// `Arc`'s reference count.
    pub(super) filter: Arc<SharedFilter>,
    pub(super) batch: u64,
    /// Call [`Self::changed`] after a member has joined, left, connected or disconnected.
    pub(super) members: Vec<Member>,
    /// The [`Self::candidates`] for a first attempt, so that a pick costs the same in any group.
    preferred: Vec<usize>,
    subgroups: Vec<Subgroup>,
    pub(super) picker: SharedPicker,
}

/// The members that are connected to one node.
struct Subgroup {
    node: Arc<str>,
    filter: Arc<SharedFilter>,
    positions: Vec<usize>,
}

pub(super) struct Member {
    pub(super) slot: u32,
    pub(super) options: SubscriptionOptions,
    pub(super) online: bool,
    pub(super) is_transient: bool,
    /// The node in whose subgroup the member is while online. Set only for the strategy `local`.
    pub(super) node: Option<Arc<str>>,
}

/// The whole group, if `filter` is that of a subgroup.
pub(crate) fn whole_group(filter: &SharedFilter) -> Option<SharedFilter> {
    subgroup::node_of(&filter.group)?;
    Some(SharedFilter {
        group: subgroup::group_of(&filter.group).into(),
        filter: filter.filter.clone(),
    })
}

impl Group {
    pub(super) fn new(filter: Arc<SharedFilter>, batch: u64, picker: SharedPicker) -> Self {
        Self {
            filter,
            batch,
            members: Vec::new(),
            preferred: Vec::new(),
            subgroups: Vec::new(),
            picker,
        }
    }

    /// Takes note of a change of the members, and returns the route change to report.
    pub(super) fn changed(&mut self) -> RouteOp {
        self.preferred = self.candidates(&[]);
        let filter = self.filter.clone();
        let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let online = self.members.iter().filter(|member| member.online).count();
        let has_transient = self.members.iter().any(|member| member.is_transient);
        let (members, online) = (count(self.members.len()), count(online));
        self.update_subgroups();
        let subgroups = self
            .subgroups
            .iter()
            .map(|it| (it.filter.clone(), count(it.positions.len())))
            .collect();
        RouteOp::Shared { filter, members, online, has_transient, subgroups }
    }

    /// Sorts the online members into subgroups. One that has become empty stays until the next call,
    /// so that it is reported once.
    fn update_subgroups(&mut self) {
        self.subgroups.retain(|it| !it.positions.is_empty());
        self.subgroups.iter_mut().for_each(|it| it.positions.clear());
        for (at, member) in self.members.iter().enumerate() {
            let Some(node) = member.node.as_ref().filter(|_| member.online) else { continue };
            if let Some(known) = self.subgroups.iter_mut().find(|it| it.node == *node) {
                known.positions.push(at);
            } else {
                let group = subgroup::name(&self.filter.group, node);
                let filter = Arc::new(SharedFilter { group, filter: self.filter.filter.clone() });
                self.subgroups.push(Subgroup { node: node.clone(), filter, positions: vec![at] });
            }
        }
    }

    /// The positions of the members whose slots are not in `tried`. Offline ones are left out,
    /// unless all are offline.
    fn candidates(&self, tried: &[u64]) -> Vec<usize> {
        let is_untried = |at: &usize| !tried.contains(&self.members[*at].slot.into());
        let mut untried: Vec<_> = (0..self.members.len()).filter(is_untried).collect();
        if untried.iter().any(|at| self.members[*at].online) {
            untried.retain(|at| self.members[*at].online);
        }
        untried
    }

    /// Whether a member is connected. The preferred members are all online, or all offline.
    pub(super) fn has_online_member(&self) -> bool {
        self.preferred.first().is_some_and(|at| self.members[*at].online)
    }

    pub(super) fn has_subgroup(&self, node: &str) -> bool {
        self.subgroups.iter().any(|it| *it.node == *node)
    }

    /// Picks the member that gets the message; `None` if the slots of all are in `tried`.
    pub(super) fn pick(&mut self, message: &Message, tried: &[u64]) -> Option<&Member> {
        let candidates = match tried {
            [] => Cow::Borrowed(&self.preferred[..]),
            _ => Cow::Owned(self.candidates(tried)),
        };
        let at = self.picker.pick(&candidates, |at| self.members[*at].slot.into(), message)?;
        self.members.get(*at)
    }

    /// Like [`Self::pick`], among the members that are connected to `node`.
    pub(super) fn pick_on(
        &mut self,
        node: &str,
        message: &Message,
        tried: &[u64],
    ) -> Option<&Member> {
        let slot = |at: &usize| u64::from(self.members[*at].slot);
        let subgroup = self.subgroups.iter().find(|it| *it.node == *node)?;
        let mut candidates = Cow::Borrowed(&subgroup.positions[..]);
        if !tried.is_empty() {
            candidates.to_mut().retain(|at| !tried.contains(&slot(at)));
        }
        self.members.get(*self.picker.pick(&candidates, slot, message)?)
    }
}

#[cfg(test)]
mod tests {
    use spanmq_session::SharedStrategy;

    use super::*;

    fn group(strategy: SharedStrategy, online: [bool; 3]) -> Group {
        let filter = Arc::new(SharedFilter { group: "g".into(), filter: "t".parse().unwrap() });
        let mut group = Group::new(filter, 1, SharedPicker::new(strategy, 0));
        for (slot, online) in (0..).zip(online) {
            let options = SubscriptionOptions::default();
            group.members.push(Member { slot, options, online, is_transient: false, node: None });
        }
        group.changed();
        group
    }

    fn pick(group: &mut Group, tried: &[u64]) -> Option<u64> {
        let ids = &mut crate::ids::MessageIds::new();
        let message = crate::worker::sys_topics::message("t".parse().unwrap(), "x".into(), ids);
        group.pick(&message, tried).map(|member| member.slot.into())
    }

    #[test]
    fn shared_group_prefers_connected_members_over_offline_ones() {
        let picks = |group: &mut Group| [(); 6].map(|()| pick(group, &[]).unwrap());
        let mut group = group(SharedStrategy::RoundRobin, [true, false, true]);
        assert_eq!(picks(&mut group), [0, 2, 0, 2, 0, 2]);
        assert!(group.has_online_member());
        group.members.iter_mut().for_each(|member| member.online = false);
        group.changed();
        assert_eq!(picks(&mut group), [0, 1, 2, 0, 1, 2]);
        assert!(!group.has_online_member());
    }

    #[test]
    fn redelivery_tries_each_member_once_and_offline_ones_last() {
        use SharedStrategy::{HashTopic, RoundRobin, Sticky};
        for strategy in [RoundRobin, HashTopic, Sticky] {
            let (mut group, mut tried) = (group(strategy, [true, false, true]), Vec::new());
            while let Some(slot) = pick(&mut group, &tried) {
                assert!(!tried.contains(&slot));
                tried.push(slot);
            }
            assert_eq!((tried.len(), tried[2]), (3, 1));
        }
    }

    #[test]
    fn subgroups_count_online_members_and_are_reported_empty_once() {
        let counts = |group: &mut Group| match group.changed() {
            RouteOp::Shared { subgroups, .. } => Vec::from_iter(subgroups.iter().map(|it| it.1)),
            other => panic!("{other:?}"),
        };
        let mut group = group(SharedStrategy::Local, [true; 3]);
        for (member, node) in group.members.iter_mut().zip(["n1", "n2", "n1"]) {
            member.node = Some(node.into());
        }
        assert_eq!(counts(&mut group), [2, 1]);
        group.members[1].online = false;
        assert_eq!(counts(&mut group), [2, 0]);
        assert_eq!(counts(&mut group), [2]);
    }
}
