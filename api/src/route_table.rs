//! All routes of the cluster: those in the replicated state, plus those that a single-node cluster
//! keeps only in its broker, because no peer needs them.

use std::borrow::Cow;
use std::collections::HashSet;

use spanmq_state::{NodeId, RouteEntry, State};
use spanmq_topic::TopicFilter;

use crate::ports::Node;

/// A snapshot of all routes. It shares its tables with the replicated state.
pub(crate) struct RouteTable {
    pub(crate) state: State,
    withheld: Vec<TopicFilter>,
    me: NodeId,
    /// The route entry for filters that only this node subscribes to.
    only_me: RouteEntry,
}

impl RouteTable {
    /// Takes a snapshot of all routes. It copies those that a single-node cluster keeps outside the
    /// replicated state, which may be many, so call it on the blocking thread pool.
    pub(crate) fn of(node: &(dyn Node + 'static)) -> Self {
        // Read the broker's unreplicated routes before the replicated state, so that a route that
        // moves from the former to the latter in between is not missed.
        let (withheld, state) = (node.broker().withheld_routes(), node.get(State::clone));
        let me = node.id();
        Self { state, withheld, me, only_me: RouteEntry::default().with_node(me, true) }
    }

    /// Iterates over every filter once, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, Cow<'_, RouteEntry>)> {
        let routes = self.state.routes();
        let withheld = self.withheld.iter().map(TopicFilter::as_str);
        let (both, only): (Vec<_>, Vec<_>) = withheld.partition(|it| routes.get(it).is_some());
        let both: HashSet<&str> = both.into_iter().collect();
        let replicated = routes.iter().map(move |(filter, entry)| match both.contains(&**filter) {
            true => (&**filter, Cow::Owned(entry.with_node(self.me, true))),
            false => (&**filter, Cow::Borrowed(&**entry)),
        });
        replicated.chain(only.into_iter().map(|filter| (filter, Cow::Borrowed(&self.only_me))))
    }

    /// The route entry of exactly this filter.
    pub(crate) fn get(&self, filter: &str) -> Option<Cow<'_, RouteEntry>> {
        let replicated = self.state.routes().get(filter).map(|entry| &**entry);
        if self.withheld.iter().any(|withheld| *withheld == filter) {
            return Some(Cow::Owned(replicated.unwrap_or(&self.only_me).with_node(self.me, true)));
        }
        replicated.map(Cow::Borrowed)
    }
}
