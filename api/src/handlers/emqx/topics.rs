//! The rows of `/topics`: each pair of a topic filter and a node with subscribers.

use std::collections::BTreeMap;
use std::rc::Rc;

use spanmq_api_model::{TopicRoute, TopicsQuery};
use spanmq_state::{NodeId, RouteEntry, Smallest, State};

use crate::handlers::clients::node_names;
use crate::ports::Node;
use crate::route_table::{RouteTable, Selection};

/// The first `limit` rows after `after`, sorted, and the number of all rows that match `query`.
pub(super) fn first_rows(
    node: &(dyn Node + 'static),
    query: &TopicsQuery,
    after: Option<&TopicRoute>,
    limit: usize,
) -> (Vec<TopicRoute>, usize) {
    // Each topic gives at least one row, except that the cursor's topic may have none left.
    let (from, topics) = (after.map_or("", |row| row.topic.as_str()), limit.saturating_add(1));
    let named = query.topic.as_deref().map(filters_named_by);
    let table = match &named {
        Some(filters) => RouteTable::for_filters(node, filters),
        None => {
            RouteTable::for_page(node, &Selection { from, limit: topics, wanted: &|_, _, _| true })
        }
    };
    let (first, names) = (Smallest::new(topics), BTreeMap::new());
    let mut rows = Rows { state: &table.state, query, from, first, names, count: 0 };
    match named {
        Some(filters) => {
            let known = filters.into_iter().filter_map(|it| Some((it, table.get(it)?)));
            known.for_each(|(filter, entry)| rows.add_route(filter, &entry));
        }
        None => table.iter().for_each(|(filter, entry)| rows.add_route(filter, &entry)),
    }
    let count = table.omitted * rows.names_of(&[node.id()]).len() + rows.count;
    let pairs = rows.first.into_sorted().into_iter().flat_map(|(topic, names)| {
        let row = |node: &String| TopicRoute { topic: topic.clone(), node: node.clone() };
        Vec::from_iter(names.iter().map(row))
    });
    (pairs.filter(|row| after.is_none_or(|after| row > after)).take(limit).collect(), count)
}

/// The filters that the parameter `topic` can mean: itself, and its part after `$share/GROUP/`.
fn filters_named_by(topic: &str) -> Vec<&str> {
    let shared = topic.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
    std::iter::once(topic).chain(shared.map(|(_, filter)| filter)).collect()
}

/// Counts all rows, and keeps the first topics with their nodes.
struct Rows<'a> {
    state: &'a State,
    query: &'a TopicsQuery,
    from: &'a str,
    first: Smallest<String, Rc<[String]>>,
    /// The results of `names_of`. A cluster has few distinct sets of homes.
    names: BTreeMap<Vec<NodeId>, Rc<[String]>>,
    count: usize,
}

impl Rows<'_> {
    fn add_route(&mut self, filter: &str, entry: &RouteEntry) {
        self.add(filter, filter, entry.nodes());
        for group in entry.whole_groups() {
            let homes = Vec::from_iter(group.members.iter().map(|(home, _)| *home));
            self.add(filter, &format!("$share/{}/{filter}", group.group), &homes);
        }
    }

    fn add(&mut self, filter: &str, topic: &str, homes: &[NodeId]) {
        if self.query.topic.as_deref().is_some_and(|asked| asked != filter && asked != topic) {
            return;
        }
        let names = self.names_of(homes);
        self.count += names.len();
        if !names.is_empty() && topic >= self.from && self.first.admits(topic) {
            self.first.insert(topic.to_owned(), names);
        }
    }

    /// The sorted names of the nodes that serve `homes` and match the query.
    fn names_of(&mut self, homes: &[NodeId]) -> Rc<[String]> {
        if let Some(names) = self.names.get(homes) {
            return names.clone();
        }
        let mut names = node_names(self.state, homes.iter().copied());
        names.retain(|name| self.query.node.as_ref().is_none_or(|asked| asked == name));
        self.names.entry(homes.to_vec()).or_insert(names.into()).clone()
    }
}
