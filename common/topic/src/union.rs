//! Removes from a list of topic filters those that another filter in the list covers (T-4, T-5).

use crate::algebra::{intersect, is_subset};
use crate::filter::TopicFilter;
use crate::table::FilterTable;

/// A list of topic filters, split into those that are needed and those that another one covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Union {
    /// The filters that remain, in input order.
    pub effective: Vec<TopicFilter>,
    /// The filters that another one covers or duplicates (C-8), in input order.
    pub redundant: Vec<TopicFilter>,
}

/// T-5: removes each filter that another filter in the list covers. Of identical filters, the first
/// is kept.
///
/// Cost: one table lookup per filter.
pub fn union(filters: &[TopicFilter]) -> Union {
    let mut first: FilterTable<usize> = FilterTable::new();
    for (index, filter) in filters.iter().enumerate() {
        first.get_or_insert_with(filter, || index);
    }
    let is_redundant = |index: usize, filter: &TopicFilter| {
        let mut found = false;
        // Find the filters that may cover this one by looking it up as if it were a topic name,
        // because every covering filter matches it that way.
        first.for_each_match_with_filter(filter, |other, first| {
            found |= if other == filter { *first < index } else { is_subset(filter, other) };
        });
        found
    };
    let mut union = Union { effective: Vec::new(), redundant: Vec::new() };
    for (index, filter) in filters.iter().enumerate() {
        let is_redundant = is_redundant(index, filter);
        let side = if is_redundant { &mut union.redundant } else { &mut union.effective };
        side.push(filter.clone());
    }
    union
}

/// Intersects `subscription` with each of a link's filters (T-4). No result covers another, but
/// results may partly overlap. Their order has no meaning.
pub fn intersections(subscription: &str, link_filters: &[TopicFilter]) -> Vec<TopicFilter> {
    let met = link_filters.iter().filter_map(|filter| {
        // Skip invalid results: `/#` and `+` intersect in the empty string, which is not a filter.
        TopicFilter::new(intersect(subscription, filter)?).ok()
    });
    let met: Vec<TopicFilter> = met.collect();
    if met.len() < 2 { met } else { union(&met).effective }
}
