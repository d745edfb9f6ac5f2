//! A hash map with string keys that grows incrementally.
//!
//! An ordinary hash map doubles when it is full. With a million filters it would rehash all of them
//! at once, on the thread that applies a subscription, and be half empty afterwards. This map
//! consists of tables of different sizes, which double at different times.

use std::borrow::Borrow;
use std::hash::BuildHasher;

use spanmq_hash::{DefaultHashBuilder, HashTable, hash_table::Entry};

/// The number of sub-tables.
pub(crate) const PARTS: usize = 8;

/// How many of every 256 keys go to each sub-table. Each share is 2^(1/8) times the previous one,
/// which spreads the doublings of the eight tables evenly.
const SHARES: [u8; PARTS] = [23, 25, 28, 30, 33, 36, 39, 42];

/// Maps 8 bits of a key's hash to the index of its sub-table.
const PART_OF: [u8; 256] = {
    let (mut parts, mut at, mut part) = ([0; 256], 0, 0);
    while part < SHARES.len() {
        let end = at + SHARES[part] as usize;
        while at < end {
            parts[at] = part as u8;
            at += 1;
        }
        part += 1;
    }
    parts
};

/// Selects the sub-table by bits 48–55: hashbrown uses the low bits for the bucket, and the top
/// seven as a tag.
#[inline]
fn part_of(hash: u64) -> usize {
    usize::from(PART_OF[usize::from((hash >> 48) as u8)])
}

/// A hash table split into sub-tables that grow at different times.
#[derive(Clone)]
pub(crate) struct Parts<T>([HashTable<T>; SHARES.len()]);

impl<T> Default for Parts<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| HashTable::new()))
    }
}

impl<T> Parts<T> {
    /// The sub-table for entries with this hash.
    pub(crate) fn of(&self, hash: u64) -> &HashTable<T> {
        &self.0[part_of(hash)]
    }

    pub(crate) fn of_mut(&mut self, hash: u64) -> &mut HashTable<T> {
        &mut self.0[part_of(hash)]
    }
}

fn text<K: Borrow<str>>(key: &K) -> &str {
    key.borrow()
}

/// A hash map with string keys that grows in small steps, without long rehashing pauses.
#[derive(Clone)]
pub struct SteadyMap<K, V> {
    parts: Parts<(K, V)>,
    len: usize,
    hasher: DefaultHashBuilder,
}

impl<K, V> Default for SteadyMap<K, V> {
    fn default() -> Self {
        Self { parts: Parts::default(), len: 0, hasher: DefaultHashBuilder::default() }
    }
}

impl<K: Borrow<str>, V> SteadyMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &str) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Returns the stored key together with its value.
    pub fn get_key_value(&self, key: &str) -> Option<(&K, &V)> {
        let hash = self.hasher.hash_one(key);
        let found = self.parts.of(hash).find(hash, |(known, _)| text(known) == key);
        found.map(|(key, value)| (key, value))
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut V> {
        let hash = self.hasher.hash_one(key);
        let found = self.parts.of_mut(hash).find_mut(hash, |(known, _)| text(known) == key);
        found.map(|(_, value)| value)
    }

    /// Sets the value of a key and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.entry(text(&key)) {
            Entry::Occupied(entry) => Some(std::mem::replace(&mut entry.into_mut().1, value)),
            Entry::Vacant(entry) => {
                entry.insert((key, value));
                None
            }
        }
    }

    /// Returns the value of a key, inserting the result of `value` if the key is new.
    pub fn get_or_insert_with(&mut self, key: &K, value: impl FnOnce() -> V) -> &mut V
    where
        K: Clone,
    {
        let entry = self.entry(text(key)).or_insert_with(|| (key.clone(), value()));
        &mut entry.into_mut().1
    }

    /// The entry of a key. A vacant one is counted already, so the caller must fill it.
    fn entry(&mut self, key: &str) -> Entry<'_, (K, V)> {
        let hash = self.hasher.hash_one(key);
        let hasher = &self.hasher;
        let entry = self.parts.of_mut(hash).entry(
            hash,
            |(known, _)| text(known) == key,
            |(known, _)| hasher.hash_one(text(known)),
        );
        self.len += usize::from(matches!(entry, Entry::Vacant(_)));
        entry
    }

    pub fn remove(&mut self, key: &str) -> Option<V> {
        let hash = self.hasher.hash_one(key);
        let found = self.parts.of_mut(hash).find_entry(hash, |(known, _)| text(known) == key);
        self.len -= usize::from(found.is_ok());
        found.ok().map(|entry| entry.remove().0.1)
    }

    /// All entries, in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.parts.0.iter().flatten().map(|(key, value)| (key, value))
    }

    /// The entries of one sub-table.
    pub(crate) fn part(&self, part: usize) -> impl Iterator<Item = (&K, &V)> {
        self.parts.0.get(part).into_iter().flatten().map(|(key, value)| (key, value))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.parts.0.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Removes the entries for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.parts.0.iter_mut().for_each(|part| part.retain(|(key, value)| keep(key, value)));
        self.len = self.parts.0.iter().map(HashTable::len).sum();
    }
}

impl<K: Borrow<str>, V: PartialEq> PartialEq for SteadyMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        let is_there = |(key, value): (&K, &V)| other.get(text(key)) == Some(value);
        self.len() == other.len() && self.iter().all(is_there)
    }
}

impl<K: Borrow<str> + std::fmt::Debug, V: std::fmt::Debug> std::fmt::Debug for SteadyMap<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn incrementally_growing_map_behaves_like_a_hash_map(steps in prop::collection::vec((0_u8..4, 0_u16..300), 0..2_000)) {
            let (mut steady, mut plain) = (SteadyMap::<String, u16>::default(), HashMap::new());
            for (step, number) in steps {
                let key = number.to_string();
                match step {
                    0 => prop_assert_eq!(steady.remove(&key), plain.remove(&key)),
                    1 => {
                        let value = *steady.get_or_insert_with(&key, || number);
                        prop_assert_eq!(value, *plain.entry(key).or_insert(number));
                    }
                    _ => prop_assert_eq!(steady.insert(key.clone(), number / 2), plain.insert(key, number / 2)),
                }
                prop_assert_eq!(steady.len(), plain.len());
            }
            steady.retain(|_, value| *value % 2 == 0);
            plain.retain(|_, value| *value % 2 == 0);
            prop_assert_eq!(steady.len(), plain.len());
            prop_assert!(steady.iter().all(|(key, value)| plain.get(key) == Some(value)));
        }
    }

    #[test]
    fn map_capacity_stays_close_to_its_length() {
        let mut map = SteadyMap::<String, ()>::default();
        let slots = |map: &SteadyMap<String, ()>| {
            map.parts.0.iter().map(HashTable::capacity).sum::<usize>()
        };
        for number in 0..300_000 {
            map.insert(number.to_string(), ());
            assert!(
                number < 10_000 || slots(&map) * 10 < map.len() * 17,
                "{number}: {}",
                slots(&map)
            );
        }
    }
}
