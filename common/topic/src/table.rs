//! A table from topic filters to values that is searched with a topic name, to find subscribers.
//!
//! Filters without a wildcard are in a hash map ([`SteadyMap`]), which takes one probe regardless
//! of their number. Wildcard filters are in a trie ([`trie`]).

mod trie;

use crate::filter::{TopicFilter, has_wildcard};
use crate::incremental_map::{PARTS, SteadyMap};
pub use trie::LastMatch;
use trie::WildTrie;

/// The number of parts in which a [`FilterTable`] can be read.
pub const FILTER_TABLE_PARTS: usize = PARTS;

/// Topic filters with one value each.
///
/// Clones share the filter strings. Memory freed by a removal is reused by the next insertion.
#[derive(Clone)]
pub struct FilterTable<V> {
    exact: SteadyMap<TopicFilter, V>,
    wild: WildTrie<V>,
}

impl<V> Default for FilterTable<V> {
    fn default() -> Self {
        Self { exact: SteadyMap::default(), wild: WildTrie::default() }
    }
}

impl<V> FilterTable<V> {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        self.exact.len() + self.wild.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of exactly this filter.
    pub fn get(&self, filter: &str) -> Option<&V> {
        match has_wildcard(filter) {
            true => self.wild.get(filter),
            false => self.exact.get(filter),
        }
    }

    pub fn get_mut(&mut self, filter: &str) -> Option<&mut V> {
        if has_wildcard(filter) { self.wild.get_mut(filter) } else { self.exact.get_mut(filter) }
    }

    pub fn contains(&self, filter: &str) -> bool {
        self.get(filter).is_some()
    }

    /// Sets the value of a filter and returns the previous value.
    pub fn insert(&mut self, filter: TopicFilter, value: V) -> Option<V> {
        if filter.has_wildcard() {
            self.wild.insert(filter, value)
        } else {
            self.exact.insert(filter, value)
        }
    }

    /// Returns the value of a filter, inserting the result of `value` if the filter is new.
    pub fn get_or_insert_with(
        &mut self,
        filter: &TopicFilter,
        value: impl FnOnce() -> V,
    ) -> &mut V {
        if filter.has_wildcard() {
            self.wild.get_or_insert_with(filter, value)
        } else {
            self.exact.get_or_insert_with(filter, value)
        }
    }

    pub fn remove(&mut self, filter: &str) -> Option<V> {
        if has_wildcard(filter) { self.wild.remove(filter) } else { self.exact.remove(filter) }
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// All filters with their values, in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicFilter, &V)> {
        self.exact.iter().chain(self.wild.iter())
    }

    /// The filters of one of the [`FILTER_TABLE_PARTS`], for a reader that lets writers in between
    /// parts. A filter stays in its part until it is removed. It has the same part in a clone that
    /// has received the same changes.
    pub fn part(&self, part: usize) -> impl Iterator<Item = (&TopicFilter, &V)> {
        self.exact.part(part).chain(self.wild.part(part, FILTER_TABLE_PARTS))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&TopicFilter, &mut V)> {
        self.exact.iter_mut().chain(self.wild.iter_mut())
    }

    /// Removes the filters for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&TopicFilter, &mut V) -> bool) {
        self.exact.retain(&mut keep);
        let mut gone = Vec::new();
        for (filter, value) in self.wild.iter_mut() {
            if !keep(filter, value) {
                gone.push(filter.clone());
            }
        }
        for filter in gone {
            self.wild.remove(&filter);
        }
    }

    /// Calls `found` with the value of each filter that matches `name` (T-2), in arbitrary order.
    ///
    /// Cost: one hash probe for the exact filters, and for the others two steps per trie node on a
    /// matching path. No recursion, and no allocation below 64 such paths.
    pub fn for_each_match(&self, name: &str, mut found: impl FnMut(&V)) {
        self.for_each_match_with_filter(name, |_, value| found(value));
    }

    /// As [`for_each_match`](Self::for_each_match), for a caller with a stream of names. It skips the
    /// trie if `name` differs from the last one only in levels that no wildcard filter tells apart.
    #[inline]
    pub fn for_each_match_after(
        &self,
        name: &str,
        last: &mut LastMatch,
        mut found: impl FnMut(&V),
    ) {
        if !self.exact.is_empty()
            && let Some(value) = self.exact.get(name)
        {
            found(value);
        }
        self.wild.for_each_match_after(name, last, found);
    }

    /// As [`for_each_match`](Self::for_each_match), with the filter that matched.
    pub fn for_each_match_with_filter(&self, name: &str, mut found: impl FnMut(&TopicFilter, &V)) {
        if !self.exact.is_empty()
            && let Some((filter, value)) = self.exact.get_key_value(name)
        {
            found(filter, value);
        }
        self.wild.for_each_match(name, found);
    }

    /// Whether any filter matches the topic `name`.
    pub fn matches_any(&self, name: &str) -> bool {
        let mut any = false;
        self.for_each_match(name, |_| any = true);
        any
    }
}

impl<V: std::fmt::Debug> std::fmt::Debug for FilterTable<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<V> FromIterator<(TopicFilter, V)> for FilterTable<V> {
    fn from_iter<I: IntoIterator<Item = (TopicFilter, V)>>(filters: I) -> Self {
        let mut table = Self::new();
        for (filter, value) in filters {
            table.insert(filter, value);
        }
        table
    }
}
