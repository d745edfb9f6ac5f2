//! All routes of the cluster: those in the replicated state, plus those that a single-node cluster
//! keeps only in its broker, because no peer needs them.

use std::borrow::Cow;
use std::collections::HashSet;

use spanmq_state::{NodeId, RouteEntry, Smallest, State};
use spanmq_topic::{FILTER_TABLE_PARTS, TopicFilter};

use crate::ports::Node;

/// The routes of one page: the first `limit` wanted ones in filter order, beginning at `from`.
pub(crate) struct Selection<'a> {
    pub(crate) from: &'a str,
    pub(crate) limit: usize,
    /// May be costly. It never runs under a lock, nor for a filter that cannot be on the page.
    pub(crate) wanted: &'a dyn Fn(&State, &str, &RouteEntry) -> bool,
}

/// A snapshot of the routes. It shares its tables with the replicated state, and holds a copy of
/// those withheld routes that its reader needs.
pub(crate) struct RouteTable {
    pub(crate) state: State,
    withheld: Vec<TopicFilter>,
    /// The number of withheld routes that [`Self::for_page`] has left out.
    pub(crate) omitted: usize,
    me: NodeId,
    /// The route entry for filters that only this node subscribes to.
    only_me: RouteEntry,
}

impl RouteTable {
    /// Takes a snapshot with all withheld routes. They may be many, so call it on the blocking
    /// thread pool.
    pub(crate) fn of(node: &(dyn Node + 'static)) -> Self {
        let all = |part| node.broker().withheld_routes(part, |_| true);
        Self::with(node, (0..FILTER_TABLE_PARTS).flat_map(all).collect())
    }

    /// Takes a snapshot that is complete only for `filters`.
    pub(crate) fn for_filters(node: &(dyn Node + 'static), filters: &[&str]) -> Self {
        let valid = filters.iter().filter_map(|filter| TopicFilter::new(*filter).ok());
        Self::with(node, valid.filter(|filter| node.broker().withholds_route(filter)).collect())
    }

    /// Takes a snapshot that is complete only for the routes of `page`. It looks at every withheld
    /// route, so call it on the blocking thread pool.
    pub(crate) fn for_page(node: &(dyn Node + 'static), page: &Selection<'_>) -> Self {
        let before = Self::with(node, Vec::new());
        let (mut first, mut count) = (Smallest::<TopicFilter, ()>::new(page.limit), 0);
        for part in 0..FILTER_TABLE_PARTS {
            let candidates = node.broker().withheld_routes(part, |filter| {
                count += 1;
                filter >= page.from && first.admits(filter)
            });
            for filter in candidates {
                if first.admits(&filter) && (page.wanted)(&before.state, &filter, &before.only_me) {
                    first.insert(filter, ());
                }
            }
        }
        let withheld = Vec::from_iter(first.into_sorted().into_iter().map(|(filter, ())| filter));
        let omitted = count - withheld.len();
        Self { omitted, ..Self::with(node, withheld) }
    }

    /// Reads the replicated state after the withheld routes, so that a route that moves from the
    /// latter to the former in between is not missed.
    fn with(node: &(dyn Node + 'static), withheld: Vec<TopicFilter>) -> Self {
        let (state, me) = (node.get(State::clone), node.id());
        Self { state, withheld, omitted: 0, me, only_me: RouteEntry::default().with_node(me, true) }
    }

    /// The routes of `page`, sorted by filter. The tables have no order, so this takes one pass.
    pub(crate) fn select(&self, page: &Selection<'_>) -> Vec<(&str, Cow<'_, RouteEntry>)> {
        let mut first = Smallest::<&str, _>::new(page.limit);
        for (filter, entry) in self.iter() {
            if filter >= page.from
                && first.admits(filter)
                && (page.wanted)(&self.state, filter, &entry)
            {
                first.insert(filter, entry);
            }
        }
        first.into_sorted()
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn page_of_a_large_table_examines_few_routes() {
        let scattered = (0..100_000_u64).map(|number| number * 61_803 % 100_000);
        let withheld =
            scattered.map(|it| TopicFilter::new(format!("t/{it:05}")).unwrap()).collect();
        let (state, only_me) = (State::default(), RouteEntry::default().with_node(1, true));
        let table = RouteTable { state, withheld, omitted: 0, me: 1, only_me };
        let examined = Cell::new(0);
        let wanted = |_: &State, filter: &str, _: &RouteEntry| {
            examined.set(examined.get() + 1);
            !filter.ends_with('1')
        };
        let page = table.select(&Selection { from: "t/50000", limit: 3, wanted: &wanted });
        let filters = Vec::from_iter(page.iter().map(|(filter, _)| *filter));
        assert_eq!(filters, ["t/50000", "t/50002", "t/50003"]);
        assert!(examined.get() < 1_000, "{}", examined.get());
    }
}
