//! A bounded memory of recent keys, for recognising duplicate messages.

use std::hash::{BuildHasher, Hash};

use spanmq_hash::{DefaultHashBuilder, HashTable};

/// A map of the last `CAPACITY` distinct keys. The oldest is evicted first.
#[derive(Debug)]
pub struct FifoMap<K, V, const CAPACITY: usize> {
    /// Once it is full, a ring that begins at `oldest`.
    entries: Vec<(K, V)>,
    oldest: usize,
    /// Indexes into `entries`. Without the keys, the table of a link's message IDs fits into the
    /// processor's cache.
    index: HashTable<u32>,
    hasher: DefaultHashBuilder,
}

/// A [`FifoMap`] without values.
pub type FifoSet<K, const CAPACITY: usize> = FifoMap<K, (), CAPACITY>;

impl<K, V, const CAPACITY: usize> Default for FifoMap<K, V, CAPACITY> {
    fn default() -> Self {
        const { assert!(CAPACITY > 0 && CAPACITY <= u32::MAX as usize) };
        Self { entries: Vec::new(), oldest: 0, index: HashTable::new(), hasher: <_>::default() }
    }
}

impl<K: Copy + Eq + Hash, V, const CAPACITY: usize> FifoMap<K, V, CAPACITY> {
    /// Sets the value of a key. A known key keeps its position in the eviction order.
    pub fn insert(&mut self, key: K, value: V) {
        let hash = self.hasher.hash_one(key);
        if let Some(at) = self.find(hash, &key) {
            self.entries[at].1 = value;
            return;
        }
        let at = if self.entries.len() < CAPACITY {
            self.entries.push((key, value));
            self.entries.len() - 1
        } else {
            let at = self.evict_oldest();
            self.entries[at] = (key, value);
            at
        };
        let rehash = |at: &u32| self.hasher.hash_one(self.entries[*at as usize].0);
        self.index.insert_unique(hash, at as u32, rehash);
    }

    /// Takes the oldest entry out of the index, and returns its place.
    fn evict_oldest(&mut self) -> usize {
        let at = self.oldest;
        self.oldest = (at + 1) % CAPACITY;
        let hash = self.hasher.hash_one(self.entries[at].0);
        if let Ok(found) = self.index.find_entry(hash, |it| *it as usize == at) {
            found.remove();
        }
        at
    }

    fn find(&self, hash: u64, key: &K) -> Option<usize> {
        self.index.find(hash, |at| self.entries[*at as usize].0 == *key).map(|at| *at as usize)
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.find(self.hasher.hash_one(key), key).map(|at| &self.entries[at].1)
    }

    pub fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The keys, oldest first.
    pub fn keys(&self) -> impl Iterator<Item = K> {
        let (newer, older) = self.entries.split_at(self.oldest);
        older.iter().chain(newer).map(|(key, _)| *key)
    }
}

impl<K: Copy + Eq + Hash, const CAPACITY: usize> From<Vec<K>> for FifoSet<K, CAPACITY> {
    /// Restores a set from its [`FifoMap::keys`].
    fn from(keys: Vec<K>) -> Self {
        let len = keys.len().min(CAPACITY);
        let (entries, index) = (Vec::with_capacity(len), HashTable::with_capacity(len));
        let mut set = Self { entries, index, ..Self::default() };
        keys.into_iter().for_each(|key| set.insert(key, ()));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_map_evicts_the_oldest_key() {
        let set = FifoSet::<u8, 2>::from(vec![1, 2, 3]);
        assert!(!set.contains(&1));
        assert_eq!(Vec::from_iter(set.keys()), [2, 3]);
    }

    #[test]
    fn set_has_exactly_the_last_keys_after_many_rounds() {
        let mut set = FifoSet::<u32, 100>::default();
        for key in 0..10_050 {
            set.insert(key, ());
        }
        assert!(set.keys().eq(9_950..10_050));
        assert!((0..11_000).filter(|key| set.contains(key)).eq(set.keys()));
        assert_eq!(set.index.len(), 100);
    }

    #[test]
    fn known_key_gets_the_new_value_and_keeps_its_position() {
        let mut map = FifoMap::<u8, char, 2>::default();
        map.insert(1, 'a');
        map.insert(2, 'b');
        map.insert(1, 'c');
        assert_eq!(map.get(&1), Some(&'c'));
        map.insert(3, 'd');
        assert_eq!((map.get(&1), map.get(&2)), (None, Some(&'b')));
    }
}
