//! An approximate LRU map with two generations. When the young generation is full, it replaces the
//! old one, whose entries are dropped.

use std::collections::HashMap;
use std::hash::Hash;

#[derive(Debug, Clone)]
pub(crate) struct Recent<K, V> {
    young: HashMap<K, V>,
    old: HashMap<K, V>,
    half: usize,
}

impl<K: Hash + Eq + Copy, V> Recent<K, V> {
    /// Creates a map that keeps between `half` and `2 * half` of the most recently added entries.
    pub(crate) fn new(half: usize) -> Self {
        Self { young: HashMap::new(), old: HashMap::new(), half }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.old.remove(&key);
        if self.young.len() >= self.half && !self.young.contains_key(&key) {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, value);
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.young.remove(key).or_else(|| self.old.remove(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recently_added_entries_stay_and_others_are_evicted() {
        let mut recent = Recent::new(10);
        (0..1_000).for_each(|n| {
            recent.insert(n, n);
            recent.insert(0, 0);
        });
        assert!(recent.young.len() <= 10 && recent.old.len() <= 10);
        assert_eq!((recent.remove(&0), recent.remove(&5)), (Some(0), None));
        assert_eq!((recent.remove(&999), recent.remove(&999)), (Some(999), None));
    }
}
