//! A bounded memory of recent keys, for recognising duplicate messages.

use std::collections::VecDeque;
use std::hash::Hash;

use spanmq_hash::HashMap;

/// A map of the last `CAPACITY` distinct keys. The oldest is evicted first.
#[derive(Debug)]
pub struct FifoMap<K, V, const CAPACITY: usize> {
    values: HashMap<K, V>,
    order: VecDeque<K>,
}

/// A [`FifoMap`] without values.
pub type FifoSet<K, const CAPACITY: usize> = FifoMap<K, (), CAPACITY>;

impl<K, V, const CAPACITY: usize> Default for FifoMap<K, V, CAPACITY> {
    fn default() -> Self {
        Self { values: HashMap::default(), order: VecDeque::new() }
    }
}

impl<K: Copy + Eq + Hash, V, const CAPACITY: usize> FifoMap<K, V, CAPACITY> {
    /// Sets the value of a key. A known key keeps its position in the eviction order.
    pub fn insert(&mut self, key: K, value: V) {
        if self.values.insert(key, value).is_some() {
            return;
        }
        self.order.push_back(key);
        if self.order.len() > CAPACITY
            && let Some(oldest) = self.order.pop_front()
        {
            self.values.remove(&oldest);
        }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.values.get(key)
    }

    pub fn contains(&self, key: &K) -> bool {
        self.values.contains_key(key)
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// The keys, oldest first.
    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.order.iter().copied()
    }
}

impl<K: Copy + Eq + Hash, const CAPACITY: usize> From<Vec<K>> for FifoSet<K, CAPACITY> {
    /// Restores a set from its [`FifoMap::keys`].
    fn from(keys: Vec<K>) -> Self {
        let len = keys.len().min(CAPACITY);
        let mut set = Self {
            values: HashMap::with_capacity_and_hasher(len, <_>::default()),
            order: VecDeque::with_capacity(len),
        };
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
