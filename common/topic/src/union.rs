//! Lists of filters without redundant members (T-4, T-5).

use crate::algebra::{intersect, is_subset};
use crate::filter::TopicFilter;
use crate::table::FilterTable;

/// A list of filters without its redundant members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Union {
    /// What remains, in the given order.
    pub effective: Vec<TopicFilter>,
    /// Covered by another member, or listed again (C-8), in the given order.
    pub redundant: Vec<TopicFilter>,
}

/// T-5: removes members covered by another one; a duplicate keeps its first copy.
///
/// Cost: one look into a table for each member.
pub fn union(filters: &[TopicFilter]) -> Union {
    let mut first: FilterTable<usize> = FilterTable::new();
    for (index, filter) in filters.iter().enumerate() {
        first.get_or_insert_with(filter, || index);
    }
    let is_redundant = |index: usize, filter: &TopicFilter| {
        let mut found = false;
        // Whoever covers a filter matches its text, taken for a name.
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

/// T-4: what of `subscription` a link with `link_filters` carries: pairwise not-covering filters,
/// possibly partly overlapping. Order has no meaning.
pub fn intersections(subscription: &str, link_filters: &[TopicFilter]) -> Vec<TopicFilter> {
    let met = link_filters.iter().filter_map(|filter| {
        // `/#` and `+` meet in the empty text, which is no filter.
        TopicFilter::new(intersect(subscription, filter)?).ok()
    });
    let met: Vec<TopicFilter> = met.collect();
    if met.len() < 2 { met } else { union(&met).effective }
}
