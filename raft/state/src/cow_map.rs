//! A hash map that is cheap to clone, and cheap to write to afterwards.
//!
//! A snapshot shares all tables with the live state, and the next log entry writes to nearly every
//! shard. If that copied whole shards, `apply` would stall for seconds at a million entries. This
//! map consists of small shared parts, so a write copies only a few hundred entries. It grows by
//! linear hashing: one part is split at a time.

use std::hash::BuildHasher;
use std::sync::Arc;

use spanmq_hash::{DefaultHashBuilder, HashTable};

/// The mean number of entries per part above which a part is split.
const PART_ENTRIES: usize = 128;

type Part<V> = HashTable<(Arc<str>, V)>;

/// A map with text keys whose clones share all parts that neither has changed.
#[derive(Debug, Clone)]
pub struct CowMap<V> {
    parts: Vec<Arc<Part<V>>>,
    len: usize,
    hasher: DefaultHashBuilder,
}

impl<V> Default for CowMap<V> {
    fn default() -> Self {
        Self { parts: vec![Arc::default()], len: 0, hasher: DefaultHashBuilder::default() }
    }
}

/// Which of `count` parts a hash belongs to. Uses the middle bits, because hashbrown uses the low
/// ones for the bucket and the top seven as a tag.
fn part_of(hash: u64, count: usize) -> usize {
    let range = count.next_power_of_two();
    let part = (hash >> 32) as usize % range;
    if part < count { part } else { part - range / 2 }
}

impl<V: Clone> CowMap<V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Looks up an entry.
    pub fn get(&self, key: &str) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    pub(crate) fn get_key_value(&self, key: &str) -> Option<(&Arc<str>, &V)> {
        let hash = self.hasher.hash_one(key);
        let found = self.parts[part_of(hash, self.parts.len())].find(hash, |it| *it.0 == *key);
        found.map(|(key, value)| (key, value))
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut V> {
        let hash = self.hasher.hash_one(key);
        part_mut(&mut self.parts, hash).find_mut(hash, |it| *it.0 == *key).map(|it| &mut it.1)
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, key: Arc<str>, value: V) {
        let (hash, hasher) = (self.hasher.hash_one(&*key), &self.hasher);
        let part = part_mut(&mut self.parts, hash);
        if let Some(known) = part.find_mut(hash, |it| it.0 == key) {
            return known.1 = value;
        }
        part.insert_unique(hash, (key, value), |it| hasher.hash_one(&*it.0));
        self.len += 1;
        if self.len > self.parts.len() * PART_ENTRIES {
            self.split();
        }
    }

    /// Adds a part, and moves about half of the entries of one other part into it.
    fn split(&mut self) {
        let (new, hasher) = (self.parts.len(), &self.hasher);
        let old = new - (new + 1).next_power_of_two() / 2;
        let hash_of = |it: &(Arc<str>, V)| hasher.hash_one(&*it.0);
        let mut halves = [Part::new(), Part::new()];
        for entry in Arc::unwrap_or_clone(std::mem::take(&mut self.parts[old])) {
            let hash = hash_of(&entry);
            halves[usize::from(part_of(hash, new + 1) == new)].insert_unique(hash, entry, hash_of);
        }
        let [stays, moves] = halves.map(Arc::new);
        self.parts[old] = stays;
        self.parts.push(moves);
    }

    /// Removes an entry and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<V> {
        let hash = self.hasher.hash_one(key);
        let found = part_mut(&mut self.parts, hash).find_entry(hash, |it| *it.0 == *key).ok()?;
        self.len -= 1;
        Some(found.remove().0.1)
    }

    /// Removes the entries for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&Arc<str>, &mut V) -> bool) {
        for part in &mut self.parts {
            Arc::make_mut(part).retain(|(key, value)| keep(key, value));
        }
        self.len = self.parts.iter().map(|part| part.len()).sum();
    }

    /// All entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &V)> {
        self.parts.iter().flat_map(|part| part.iter()).map(|(key, value)| (key, value))
    }
}

fn part_mut<V: Clone>(parts: &mut [Arc<Part<V>>], hash: u64) -> &mut Part<V> {
    Arc::make_mut(&mut parts[part_of(hash, parts.len())])
}

impl<V: Clone + PartialEq> PartialEq for CowMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().all(|(key, value)| other.get(key) == Some(value))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn key(number: u32) -> Arc<str> {
        format!("client-{number}").into()
    }

    #[test]
    fn map_and_its_earlier_clones_agree_with_a_btree_map() {
        let (mut map, mut model, mut clones) = (CowMap::default(), BTreeMap::new(), Vec::new());
        for step in 0..30_000u32 {
            let key = key(step.wrapping_mul(2_654_435_761) % 5_003);
            match step % 7 {
                0 => assert_eq!(map.remove(&key), model.remove(&key)),
                1 => {
                    [map.get_mut(&key), model.get_mut(&key)].into_iter().flatten().for_each(|it| {
                        *it += 1;
                    })
                }
                _ => {
                    map.insert(key.clone(), step);
                    model.insert(key, step);
                }
            }
            if step % 4_000 == 3_999 {
                clones.push((map.clone(), model.clone()));
                map.retain(|_, value| *value % 5 > 0);
                model.retain(|_, value| *value % 5 > 0);
            }
        }
        for (map, model) in clones {
            assert_eq!((map.len, map.iter().count()), (model.len(), model.len()));
            assert!(model.iter().all(|(key, value)| map.get(key) == Some(value)));
        }
    }

    #[test]
    fn write_after_a_clone_copies_one_small_part() {
        let mut map = CowMap::default();
        (0..50_000).for_each(|number| map.insert(key(number), number));
        let snapshot = map.clone();
        map.insert(key(7), 0);
        let copied = map.parts.iter().zip(&snapshot.parts).filter(|(a, b)| !Arc::ptr_eq(a, b));
        let copied: usize = copied.map(|(part, _)| part.len()).sum();
        assert!((1..4 * PART_ENTRIES).contains(&copied), "{copied}");
        assert_eq!(snapshot.get(&key(7)), Some(&7));
    }
}
