//! Reuses a match for the next name that starts in the same way.
//!
//! A publisher's topics usually differ only in their last levels, and a walk often ends before it
//! reaches those: `plant/7/#` is decided by `plant/7/`.

use std::sync::atomic::{AtomicU64, Ordering};

use super::WildTrie;
use crate::scan::is_same;

/// Identifies a set of filters with their entry numbers, among all tries of the process. The default
/// stands for a trie that never had a filter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Version(u64);

impl Version {
    pub(super) fn next() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// The wildcard filters that matched a caller's last topic name. It never goes stale: after a filter
/// was added or removed, or with another table, the next match starts afresh.
#[derive(Debug, Clone, Default)]
pub struct LastMatch {
    version: Version,
    /// The start of the name, as far as the result depends on it.
    start: Vec<u8>,
    /// Whether the result also depends on the name ending there.
    is_whole: bool,
    entries: Vec<u32>,
}

impl LastMatch {
    #[inline]
    fn holds_for(&self, name: &[u8]) -> bool {
        let start = if self.is_whole { Some(name) } else { name.get(..self.start.len()) };
        start.is_some_and(|start| is_same(start, &self.start))
    }
}

impl<V> WildTrie<V> {
    /// See [`FilterTable::for_each_match_after`](crate::FilterTable::for_each_match_after).
    #[inline]
    pub(in crate::table) fn for_each_match_after(
        &self,
        name: &str,
        last: &mut LastMatch,
        mut found: impl FnMut(&V),
    ) {
        if self.len() == 0 {
            return;
        }
        if last.version != self.version || !last.holds_for(name.as_bytes()) {
            self.match_afresh(name, last);
        }
        last.entries.iter().for_each(|entry| found(&self.entry(*entry).1));
    }

    #[inline(never)]
    fn match_afresh(&self, name: &str, last: &mut LastMatch) {
        last.entries.clear();
        let unread = self.walk(name, |entry| last.entries.push(entry));
        name.as_bytes()[..name.len() - unread.unwrap_or(0)].clone_into(&mut last.start);
        (last.version, last.is_whole) = (self.version, unread.is_none());
    }
}
