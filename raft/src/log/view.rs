//! The in-memory view of the log: its first and last index, and a cache of its newest entries.

use std::collections::VecDeque;

use openraft::EntryPayload;
use spanmq_state::Command;

use crate::types::{Entry, LogId};

/// The memory that the allocations of an entry, or of a command, typically take beyond their content.
const ALLOCATIONS_BYTES: usize = 64;

/// Estimates the memory of a decoded entry beyond its encoded size.
fn overhead(entry: &Entry) -> usize {
    let commands = match &entry.payload {
        EntryPayload::Normal(batch) => batch.commands.capacity(),
        _ => 0,
    };
    size_of::<Entry>() + ALLOCATIONS_BYTES + commands * (size_of::<Command>() + ALLOCATIONS_BYTES)
}

/// The newest Raft log entries, cached in memory for replicating and applying them.
#[derive(Debug, Default)]
pub(super) struct View {
    /// The last entry, or the last purged one when there is none.
    pub(super) last: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The newest entries of the log, each with its encoded length.
    cache: VecDeque<(Entry, usize)>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    overhead: usize,
    overhead_max: usize,
}

impl View {
    pub(super) fn new(
        last: Option<LogId>,
        purged: Option<LogId>,
        (cache_bytes_max, overhead_max): (usize, usize),
    ) -> Self {
        Self { last, purged, cache_bytes_max, overhead_max, ..Self::default() }
    }

    /// The index that the next entry gets.
    pub(super) fn next(&self) -> u64 {
        self.last.map_or(0, |id| id.index + 1)
    }

    /// The index of the oldest entry that has not been purged.
    pub(super) fn first(&self) -> u64 {
        self.purged.map_or(0, |id| id.index + 1)
    }

    /// The index of the oldest cached entry. All later entries are cached too.
    pub(super) fn cached_from(&self) -> u64 {
        self.cache.front().map_or(u64::MAX, |(entry, _)| entry.log_id.index)
    }

    /// Appends an entry to the cache.
    pub(super) fn push(&mut self, entry: Entry, bytes: usize) {
        self.last = Some(entry.log_id);
        self.cache_bytes += bytes;
        self.overhead += overhead(&entry);
        self.cache.push_back((entry, bytes));
    }

    /// Evicts the oldest entries while the cache is over its limit. Entries from index `written` on
    /// are kept, because they are not on disk yet.
    pub(super) fn trim(&mut self, written: u64) {
        while (self.cache_bytes > self.cache_bytes_max || self.overhead > self.overhead_max)
            && self.cached_from() < written
        {
            self.pop_oldest();
        }
    }

    /// Entries `from..to` from the cache, at least one, up to `bytes_max`.
    pub(super) fn cached(&self, from: u64, to: u64, bytes_max: usize) -> Vec<Entry> {
        let Some(skip) = from.checked_sub(self.cached_from()) else { return Vec::new() };
        let mut found = Vec::new();
        let mut total = 0;
        for (entry, bytes) in self.cache.iter().skip(skip as usize) {
            total += bytes;
            if entry.log_id.index >= to || (!found.is_empty() && total > bytes_max) {
                break;
            }
            found.push(entry.clone());
        }
        found
    }

    /// Removes entry `from` and all later ones. `before` is the ID of the preceding entry.
    pub(super) fn truncate(&mut self, from: u64, before: Option<LogId>) {
        while let Some((entry, bytes)) = self.cache.pop_back_if(|(e, _)| e.log_id.index >= from) {
            debug_assert!(entry.log_id.index >= from);
            self.cache_bytes -= bytes;
            self.overhead -= overhead(&entry);
        }
        self.last = before.max(self.purged);
    }

    /// Removes `upto` and everything before it.
    pub(super) fn purge(&mut self, upto: LogId) {
        while self.cached_from() <= upto.index {
            self.pop_oldest();
        }
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(self.purged);
    }

    fn pop_oldest(&mut self) {
        if let Some((entry, bytes)) = self.cache.pop_front() {
            self.cache_bytes -= bytes;
            self.overhead -= overhead(&entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{blank_entry, log_id};

    fn view(cache_bytes_max: usize, entries: u64) -> View {
        let mut view = View::new(None, None, (cache_bytes_max, usize::MAX));
        for index in 0..entries {
            view.push(blank_entry(1, 1, index), 10);
        }
        view
    }

    fn indexes(entries: &[Entry]) -> Vec<u64> {
        entries.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn entries_not_yet_on_disk_are_not_evicted() {
        let mut view = view(20, 5);
        view.trim(1);
        assert_eq!(view.cached_from(), 1);
        view.trim(5);
        assert_eq!(view.cached_from(), 3);
        assert_eq!(view.next(), 5);
    }

    #[test]
    fn small_entries_are_evicted_for_their_decoded_size() {
        let mut view = view(1000, 5);
        view.overhead_max = 2 * overhead(&blank_entry(1, 1, 0));
        view.trim(5);
        assert_eq!(view.cached_from(), 3);
    }

    #[test]
    fn cached_range_obeys_byte_limit_but_returns_at_least_one_entry() {
        let view = view(1000, 5);
        assert_eq!(indexes(&view.cached(1, 4, 1000)), [1, 2, 3]);
        assert_eq!(indexes(&view.cached(1, 4, 20)), [1, 2]);
        assert_eq!(indexes(&view.cached(1, 4, 0)), [1]);
        assert_eq!(indexes(&view.cached(5, 9, 1000)), [0u64; 0]);
    }

    #[test]
    fn truncate_and_purge_update_the_log_bounds() {
        let mut view = view(1000, 5);
        view.truncate(3, Some(log_id(1, 1, 2)));
        assert_eq!(view.next(), 3);
        view.purge(log_id(1, 1, 0));
        assert_eq!((view.first(), view.cached_from()), (1, 1));
        view.purge(log_id(2, 1, 9));
        assert_eq!((view.first(), view.next(), view.cached_from()), (10, 10, u64::MAX));
    }
}
