//! Selects a sorted page from an unordered table in one pass, without copying or sorting the rest.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// Keeps the `limit` rows with the smallest text keys. Once it is full, a row that lies beyond them
/// costs one comparison.
pub struct Smallest<K, V> {
    limit: usize,
    rows: BinaryHeap<Row<K, V>>,
}

impl<K: AsRef<str>, V> Smallest<K, V> {
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { limit, rows: BinaryHeap::new() }
    }

    /// Whether a row with this key would be kept for now. Ask before building a costly row.
    #[must_use]
    pub fn admits(&self, key: &str) -> bool {
        self.rows.len() < self.limit || self.rows.peek().is_some_and(|last| key < last.key())
    }

    /// Adds a row if it is admitted. At the limit, it replaces the row with the largest key.
    pub fn insert(&mut self, key: K, value: V) {
        if !self.admits(key.as_ref()) {
            return;
        }
        if self.rows.len() == self.limit {
            self.rows.pop();
        }
        self.rows.push(Row(key, value));
    }

    /// The kept rows, sorted by key.
    #[must_use]
    pub fn into_sorted(self) -> Vec<(K, V)> {
        let mut rows = self.rows.into_vec();
        rows.sort_unstable();
        rows.into_iter().map(|Row(key, value)| (key, value)).collect()
    }
}

/// A row that is compared by its key only.
struct Row<K, V>(K, V);

impl<K: AsRef<str>, V> Row<K, V> {
    fn key(&self) -> &str {
        self.0.as_ref()
    }
}

impl<K: AsRef<str>, V> Ord for Row<K, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl<K: AsRef<str>, V> PartialOrd for Row<K, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<K: AsRef<str>, V> PartialEq for Row<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<K: AsRef<str>, V> Eq for Row<K, V> {}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers below `count`, which must be a power of ten, in scattered order.
    fn scattered(count: usize) -> impl Iterator<Item = (String, usize)> {
        (0..count).map(move |it| it * 61_803 % count).map(|it| (format!("{it:06}"), it))
    }

    #[test]
    fn selection_is_the_start_of_the_sorted_rows() {
        for limit in [0, 1, 10, 999, 1_000, usize::MAX] {
            let mut first = Smallest::new(limit);
            scattered(1_000).for_each(|(key, value)| first.insert(key, value));
            let values = first.into_sorted().into_iter().map(|(_, value)| value);
            assert!(values.eq(0..limit.min(1_000)), "{limit}");
        }
    }

    #[test]
    fn few_rows_of_a_large_table_are_built_for_a_page() {
        let (mut first, mut built) = (Smallest::new(10), 0);
        for (key, value) in scattered(100_000) {
            built += usize::from(first.admits(&key));
            first.insert(key, value);
            assert!(first.rows.len() <= 10);
        }
        assert!(built < 1_000, "{built}");
    }
}
