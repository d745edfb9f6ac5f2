//! A worker's subscription table, which maps topics to its sessions.

use std::sync::Arc;

use smallvec::SmallVec;
use spanmq_hash::HashMap;
use spanmq_session::{MatchedOptions, Message, SharedPicker, SharedStrategy, SubscriptionOptions};
use spanmq_state::subgroup;
use spanmq_topic::{FilterTable, LastMatch, SharedFilter, Subscription, TopicFilter, excess_bytes};

use super::group::{Group, Member, whole_group};
use super::node_routes::{RouteOp, WantedBy};

/// A subscribing session, identified by its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Subscriber<'a> {
    pub(crate) slot: u32,
    /// Whether the session ends with its connection.
    pub(crate) is_transient: bool,
    /// The name of the node to which its client is connected.
    pub(crate) node: Option<&'a Arc<str>>,
}

/// The subscribers of one filter whose subscriptions are not shared.
#[derive(Default)]
struct Subscribers {
    /// The number of the last batch of route changes that added this filter's first persistent or
    /// first non-persistent subscriber. SUBACKs for the filter wait until that batch takes effect.
    batch: u64,
    /// Each subscriber's slot and options. Most filters have one, which is stored without an
    /// allocation.
    list: SmallVec<(u32, SubscriptionOptions), 1>,
    /// Number of subscribers whose session ends with its connection.
    transient: usize,
}

impl Subscribers {
    fn wanted_by(&self) -> WantedBy {
        WantedBy { transient: self.transient > 0, persistent: self.list.len() > self.transient }
    }
}

/// Subscriptions of one worker, by filter.
#[derive(Default)]
pub(crate) struct Table {
    plain: FilterTable<Subscribers>,
    last: LastMatch,
    shared: HashMap<Arc<SharedFilter>, Group>,
    strategy: SharedStrategy,
    /// The sum of the [`excess_bytes`] of all subscriptions.
    long_bytes: u64,
}

/// The result of adding a subscription.
pub(crate) struct Added {
    /// The number of the batch of route changes that must take effect before publishers see the
    /// subscription.
    pub(crate) batch: u64,
    /// The route change to report to the node, if any.
    pub(crate) op: Option<RouteOp>,
}

impl Table {
    pub(crate) fn new(strategy: SharedStrategy) -> Self {
        Self { strategy, ..Self::default() }
    }

    pub(crate) const fn long_bytes(&self) -> u64 {
        self.long_bytes
    }

    /// Adds a subscription or replaces its options. `batch` is the number of the batch of route
    /// changes in which the caller will send the returned change.
    pub(crate) fn add(
        &mut self,
        subscriber: Subscriber<'_>,
        filter: &Subscription,
        options: SubscriptionOptions,
        online: bool,
        batch: u64,
    ) -> Added {
        match filter {
            Subscription::Plain(filter) => self.add_plain(subscriber, filter, options, batch),
            Subscription::Shared(shared) => {
                self.add_shared(subscriber, shared, options, online, batch)
            }
        }
    }

    fn add_plain(
        &mut self,
        subscriber: Subscriber<'_>,
        filter: &TopicFilter,
        options: SubscriptionOptions,
        batch: u64,
    ) -> Added {
        let entry = self.plain.get_or_insert_with(filter, Subscribers::default);
        let before = entry.wanted_by();
        match entry.list.iter_mut().rev().find(|(of, _)| *of == subscriber.slot) {
            Some(known) => known.1 = options,
            None => {
                entry.list.push((subscriber.slot, options));
                entry.transient += usize::from(subscriber.is_transient);
                self.long_bytes += excess_bytes(filter.len());
            }
        }
        let by = entry.wanted_by();
        if by != before {
            entry.batch = batch;
        }
        let op = (by != before).then(|| RouteOp::Plain { filter: filter.clone(), by });
        Added { batch: entry.batch, op }
    }

    fn add_shared(
        &mut self,
        Subscriber { slot, is_transient, node }: Subscriber<'_>,
        shared: &SharedFilter,
        options: SubscriptionOptions,
        online: bool,
        batch: u64,
    ) -> Added {
        if !self.shared.contains_key(shared) {
            let picker = SharedPicker::new(self.strategy, u64::from(slot));
            let filter = Arc::new(shared.clone());
            self.shared.insert(filter.clone(), Group::new(filter, batch, picker));
        }
        let Some(group) = self.shared.get_mut(shared) else { return Added { batch, op: None } };
        if let Some(member) = group.members.iter_mut().find(|member| member.slot == slot) {
            let changed = member.online != online;
            (member.options, member.online) = (options, online);
            let op = changed.then(|| group.changed());
            return Added { batch: group.batch, op };
        }
        let node = node.filter(|_| self.strategy == SharedStrategy::Local).cloned();
        group.members.push(Member { slot, options, online, is_transient, node });
        self.long_bytes += excess_bytes(shared.group.len() + shared.filter.len());
        group.batch = batch;
        Added { batch, op: Some(group.changed()) }
    }

    /// Removes a subscription. Returns the route change to report, if any.
    pub(crate) fn remove(
        &mut self,
        subscriber: Subscriber<'_>,
        filter: &Subscription,
    ) -> Option<RouteOp> {
        let (slot, excess) = (subscriber.slot, excess_bytes(filter.text_bytes()));
        match filter {
            Subscription::Plain(filter) => {
                let entry = self.plain.get_mut(filter)?;
                let at = entry.list.iter().rposition(|(of, _)| *of == slot)?;
                let before = entry.wanted_by();
                entry.list.swap_remove(at);
                self.long_bytes -= excess;
                entry.transient -= usize::from(subscriber.is_transient);
                let by = entry.wanted_by();
                if entry.list.is_empty() {
                    self.plain.remove(filter);
                }
                (by != before).then(|| RouteOp::Plain { filter: filter.clone(), by })
            }
            Subscription::Shared(shared) => {
                let group = self.shared.get_mut(shared)?;
                let at = group.members.iter().position(|member| member.slot == slot)?;
                group.members.remove(at);
                self.long_bytes -= excess;
                let op = group.changed();
                if group.members.is_empty() {
                    self.shared.remove(shared);
                }
                Some(op)
            }
        }
    }

    /// Records whether a group member's client is connected; connected members are preferred.
    /// Returns the route change to report, if any.
    pub(crate) fn set_online(
        &mut self,
        slot: u32,
        shared: &SharedFilter,
        online: bool,
    ) -> Option<RouteOp> {
        let group = self.shared.get_mut(shared)?;
        let member = group.members.iter_mut().find(|member| member.slot == slot)?;
        let changed = std::mem::replace(&mut member.online, online) != online;
        changed.then(|| group.changed())
    }

    /// The slots of a group's members, with their options. A subgroup stands for its whole group.
    pub(crate) fn members(
        &self,
        filter: &SharedFilter,
    ) -> impl Iterator<Item = (u32, SubscriptionOptions)> {
        let group = self.shared.get(filter).or_else(|| {
            let node = subgroup::node_of(&filter.group)?;
            self.shared.get(&whole_group(filter)?).filter(|it| it.has_subgroup(node))
        });
        group.into_iter().flat_map(|it| &it.members).map(|it| (it.slot, it.options))
    }

    /// Takes the last turn in a group back, because its member is skipped.
    pub(crate) fn rewind(&mut self, filter: &SharedFilter) {
        self.shared.get_mut(filter).into_iter().for_each(|it| it.picker.rewind());
    }

    /// Whether a group has a connected member on this worker.
    pub(crate) fn has_online_member(&self, shared: &SharedFilter) -> bool {
        self.shared.get(shared).is_some_and(Group::has_online_member)
    }

    /// Each group, with the slots of its offline members.
    pub(crate) fn offline_members(
        &self,
    ) -> impl Iterator<Item = (&Arc<SharedFilter>, impl Iterator<Item = u32>)> {
        self.shared.values().map(|group| {
            (&group.filter, group.members.iter().filter(|it| !it.online).map(|it| it.slot))
        })
    }

    /// The sessions that subscribe to exactly this filter.
    pub(crate) fn subscribers(&self, filter: &Subscription) -> Vec<u32> {
        match filter {
            Subscription::Plain(filter) => {
                let entry = self.plain.get(filter);
                entry.into_iter().flat_map(|entry| &entry.list).map(|(slot, _)| *slot).collect()
            }
            Subscription::Shared(shared) => {
                let group = self.shared.get(shared);
                group.into_iter().flat_map(|g| &g.members).map(|member| member.slot).collect()
            }
        }
    }

    /// Whether any plain subscription matches `topic`.
    pub(crate) fn has_plain_match(&self, topic: &str) -> bool {
        let mut is_matched = false;
        self.plain.for_each_match(topic, |entry| is_matched |= !entry.list.is_empty());
        is_matched
    }

    /// The sessions with a plain or shared subscription that matches `topic`, without duplicates.
    pub(crate) fn interested(&self, topic: &str) -> Vec<u32> {
        let mut slots = Vec::new();
        self.plain.for_each_match(topic, |entry| slots.extend(entry.list.iter().map(|s| s.0)));
        let groups = self.shared.iter().filter(|(shared, _)| shared.filter.matches(topic));
        slots.extend(groups.flat_map(|(_, group)| &group.members).map(|member| member.slot));
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Collects the sessions with plain subscriptions to the message's topic, each once with the
    /// merged options of its subscriptions. `is_own` returns whether a session is the publisher's.
    pub(crate) fn matches(
        &mut self,
        message: &Message,
        mut is_own: impl FnMut(u32) -> bool,
        into: &mut Vec<(u32, MatchedOptions)>,
    ) {
        let mut filters = 0;
        self.plain.for_each_match_after(&message.topic, &mut self.last, |entry| {
            filters += 1;
            for (slot, options) in &entry.list {
                let own = options.no_local && is_own(*slot);
                if let Some(matched) = options.matched(own) {
                    into.push((*slot, matched));
                }
            }
        });
        if filters > 1 {
            merge_overlaps(into);
        }
    }

    /// Picks the member of a group or subgroup that gets the message.
    pub(crate) fn pick(
        &mut self,
        filter: &Arc<SharedFilter>,
        message: &Message,
        tried: &[u64],
    ) -> Option<(u32, MatchedOptions)> {
        let Some(group) = self.shared.get_mut(filter) else {
            return self.pick_in_subgroup(filter, message, tried);
        };
        let &Member { slot, options, .. } = group.pick(message, tried)?;
        Some((slot, options.matched(false)?.for_shared(group.filter.clone())))
    }

    /// The options name the whole group, so no session stores a subgroup.
    fn pick_in_subgroup(
        &mut self,
        filter: &SharedFilter,
        message: &Message,
        tried: &[u64],
    ) -> Option<(u32, MatchedOptions)> {
        let (node, whole) = (subgroup::node_of(&filter.group)?, whole_group(filter)?);
        let group = self.shared.get_mut(&whole)?;
        let &Member { slot, options, .. } = group.pick_on(node, message, tried)?;
        Some((slot, options.matched(false)?.for_shared(group.filter.clone())))
    }
}

/// Merges overlapping subscriptions into one delivery per session [MQTT-3.3.4-2].
fn merge_overlaps(matches: &mut Vec<(u32, MatchedOptions)>) {
    matches.sort_by_key(|(slot, _)| *slot);
    matches.dedup_by(|later, first| {
        let same = later.0 == first.0;
        if same {
            first.1.merge(&later.1);
        }
        same
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(filter: &str) -> Subscription {
        filter.parse().unwrap()
    }

    fn clean(slot: u32) -> Subscriber<'static> {
        Subscriber { slot, is_transient: true, node: None }
    }

    #[test]
    fn only_the_first_and_last_subscriber_change_the_route() {
        let mut table = Table::default();
        let options = SubscriptionOptions::default();
        assert!(table.add(clean(1), &plain("a/+"), options, true, 7).op.is_some());
        let second = table.add(clean(2), &plain("a/+"), options, true, 8);
        assert!(second.op.is_none());
        assert_eq!(second.batch, 7, "visible as soon as the first one is");
        assert!(table.remove(clean(1), &plain("a/+")).is_none());
        assert!(table.remove(clean(2), &plain("a/+")).is_some());
        assert!(table.remove(clean(2), &plain("a/+")).is_none());
    }

    #[test]
    fn route_change_says_whether_a_filter_has_clean_or_persistent_subscribers() {
        let (mut table, filter) = (Table::default(), plain("a"));
        let options = SubscriptionOptions::default();
        let by = |op: Option<RouteOp>| match op {
            Some(RouteOp::Plain { by, .. }) => (by.transient, by.persistent),
            other => panic!("{other:?}"),
        };
        let persistent = Subscriber { slot: 2, is_transient: false, node: None };
        assert_eq!(by(table.add(clean(1), &filter, options, true, 7).op), (true, false));
        let added = table.add(persistent, &filter, options, true, 8);
        assert_eq!((by(added.op), added.batch), ((true, true), 8));
        assert!(table.add(clean(1), &filter, options, true, 9).op.is_none());
        assert_eq!(by(table.remove(clean(1), &filter)), (false, true));
        assert_eq!(by(table.remove(persistent, &filter)), (false, false));
    }

    #[test]
    fn sessions_can_be_listed_by_exact_filter_or_matching_topic() {
        let mut table = Table::default();
        let options = SubscriptionOptions::default();
        let all = [(1, "a/+"), (1, "a/b"), (2, "a/#"), (3, "$share/g/a/b"), (4, "b")];
        for (slot, filter) in all {
            table.add(clean(slot), &plain(filter), options, true, 1);
        }
        assert_eq!(table.interested("a/b"), [1, 2, 3]);
        assert_eq!(table.subscribers(&plain("a/b")), [1]);
        assert_eq!(table.subscribers(&plain("$share/g/a/b")), [3]);
        assert!(table.subscribers(&plain("$share/h/a/b")).is_empty());
    }

    #[test]
    fn each_shared_group_change_yields_a_route_change_with_the_member_count() {
        let mut table = Table::default();
        let options = SubscriptionOptions::default();
        let filter = plain("$share/g/a");
        let members = |op: Option<RouteOp>| match op {
            Some(RouteOp::Shared { members, .. }) => members,
            other => panic!("{other:?}"),
        };
        let online = |op: Option<RouteOp>| match op {
            Some(RouteOp::Shared { online, .. }) => online,
            other => panic!("{other:?}"),
        };
        assert_eq!(members(table.add(clean(1), &filter, options, true, 1).op), 1);
        assert_eq!(members(table.add(clean(2), &filter, options, true, 2).op), 2);
        let Subscription::Shared(shared) = &filter else { panic!("{filter:?}") };
        assert_eq!(online(table.set_online(1, shared, false)), 1);
        assert!(table.set_online(1, shared, false).is_none());
        assert_eq!(members(table.remove(clean(1), &filter)), 1);
        assert_eq!(members(table.remove(clean(2), &filter)), 0);
    }
}
