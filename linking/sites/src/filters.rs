//! Compares and combines lists of topic filters.

use spanmq_topic::{TopicFilter, intersect, is_subset, union};

pub(crate) fn covers(filters: &[String], filter: &str) -> bool {
    filters.iter().any(|it| is_subset(filter, it))
}

/// Whether each of `filters` is covered by one of `wide`.
pub(crate) fn is_within(filters: &[String], wide: &[String]) -> bool {
    filters.iter().all(|it| covers(wide, it))
}

pub(crate) fn overlaps(filters: &[String], filter: &str) -> bool {
    filters.iter().any(|it| intersect(filter, it).is_some())
}

pub(crate) fn is_same(one: &[String], other: &[String]) -> bool {
    is_within(one, other) && is_within(other, one)
}

/// The valid filters in order, without those that another one covers.
pub(crate) fn without_redundant(filters: impl Iterator<Item = String>) -> Vec<String> {
    let mut filters = Vec::from_iter(filters.filter_map(|it| TopicFilter::new(it).ok()));
    filters.sort();
    filters.dedup();
    let redundant = union(&filters).redundant;
    filters.iter().filter(|it| !redundant.contains(it)).map(|it| it.as_str().to_owned()).collect()
}

pub(crate) fn joined(one: &[String], other: &[String]) -> Vec<String> {
    without_redundant(one.iter().chain(other).cloned())
}
