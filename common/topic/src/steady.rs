//! A hash map by text that grows in parts.
//!
//! A hash map doubles when it is full. One for a million filters would move all of them at once, on
//! the thread that applies a subscription, and be half empty afterwards. Here the parts are of
//! different sizes, so that they double one after the other.

use std::borrow::Borrow;
use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable, hash_table::Entry};

/// How many of 256 keys go to each part: each has the eighth root of two times as many as the one
/// before it, so that the last is about to double when the first has just done so.
const SHARES: [u8; 8] = [23, 25, 28, 30, 33, 36, 39, 42];

/// The part of a key, by 8 bits of its hash.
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

/// A table takes the place of an entry from the low bits of its hash, and a tag from the topmost seven.
fn part_of(hash: u64) -> usize {
    usize::from(PART_OF[usize::from((hash >> 48) as u8)])
}

/// The parts of a hash table.
#[derive(Clone)]
pub(crate) struct Parts<T>([HashTable<T>; SHARES.len()]);

impl<T> Default for Parts<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| HashTable::new()))
    }
}

impl<T> Parts<T> {
    /// Where an entry with this hash is.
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

/// A hash map with texts as keys, whose memory and pauses grow steadily with it.
#[derive(Clone)]
pub struct SteadyMap<K, V> {
    parts: Parts<(K, V)>,
    hasher: DefaultHashBuilder,
}

impl<K, V> Default for SteadyMap<K, V> {
    fn default() -> Self {
        Self { parts: Parts::default(), hasher: DefaultHashBuilder::default() }
    }
}

impl<K: Borrow<str>, V> SteadyMap<K, V> {
    pub fn len(&self) -> usize {
        self.parts.0.iter().map(HashTable::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.parts.0.iter().all(HashTable::is_empty)
    }

    pub fn get(&self, key: &str) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Also the key as the map holds it.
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

    /// Sets the value of a key and returns the former one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.entry(text(&key)) {
            Entry::Occupied(entry) => Some(std::mem::replace(&mut entry.into_mut().1, value)),
            Entry::Vacant(entry) => {
                entry.insert((key, value));
                None
            }
        }
    }

    /// The value of a key, made by `value` when the key is new.
    pub fn get_or_insert_with(&mut self, key: &K, value: impl FnOnce() -> V) -> &mut V
    where
        K: Clone,
    {
        let entry = self.entry(text(key)).or_insert_with(|| (key.clone(), value()));
        &mut entry.into_mut().1
    }

    fn entry(&mut self, key: &str) -> Entry<'_, (K, V)> {
        let hash = self.hasher.hash_one(key);
        let hasher = &self.hasher;
        self.parts.of_mut(hash).entry(
            hash,
            |(known, _)| text(known) == key,
            |(known, _)| hasher.hash_one(text(known)),
        )
    }

    pub fn remove(&mut self, key: &str) -> Option<V> {
        let hash = self.hasher.hash_one(key);
        let found = self.parts.of_mut(hash).find_entry(hash, |(known, _)| text(known) == key);
        found.ok().map(|entry| entry.remove().0.1)
    }

    /// All of them, in no order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.parts.0.iter().flatten().map(|(key, value)| (key, value))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.parts.0.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Removes those for which `keep` says no.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.parts.0.iter_mut().for_each(|part| part.retain(|(key, value)| keep(key, value)));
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
        fn it_holds_what_any_map_would(steps in prop::collection::vec((0_u8..4, 0_u16..300), 0..2_000)) {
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
            }
            steady.retain(|_, value| *value % 2 == 0);
            plain.retain(|_, value| *value % 2 == 0);
            prop_assert_eq!(steady.len(), plain.len());
            prop_assert!(steady.iter().all(|(key, value)| plain.get(key) == Some(value)));
        }
    }

    #[test]
    fn its_room_is_never_much_more_than_what_it_holds() {
        let mut map = SteadyMap::<String, ()>::default();
        let room = |map: &SteadyMap<String, ()>| {
            map.parts.0.iter().map(HashTable::capacity).sum::<usize>()
        };
        for number in 0..300_000 {
            map.insert(number.to_string(), ());
            assert!(
                number < 10_000 || room(&map) * 10 < map.len() * 17,
                "{number}: {}",
                room(&map)
            );
        }
    }
}
