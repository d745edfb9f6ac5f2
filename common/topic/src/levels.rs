//! Interned topic levels: a trie stores each distinct word once, with a reference count and an ID.

use std::hash::{BuildHasher, Hasher};

use spanmq_hash::{DefaultHashBuilder, HashTable};

use crate::incremental_map::Parts;
use crate::word::{Word, fold, spread};

/// The ID of an interned word (topic level). IDs are reused after a release.
pub(crate) type LevelId = u32;

/// The interned words of a trie. Short ones are stored inline, so a device ID needs no allocation.
#[derive(Clone, Default)]
pub(crate) struct Levels {
    slots: Vec<Slot>,
    free: Vec<LevelId>,
    index: HashTable<LevelId>,
    hasher: DefaultHashBuilder,
}

#[derive(Clone)]
struct Slot {
    word: Word,
    /// Number of trie edges labelled with this word; 0 means that the slot is free.
    refs: u32,
    hash: u32,
}

impl Levels {
    #[inline]
    fn hash(&self, word: &[u8]) -> u32 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(word);
        fold(hasher.finish())
    }

    #[inline]
    fn find_hashed(&self, hash: u32, word: &[u8]) -> Option<LevelId> {
        let is_it = |id: &LevelId| {
            let slot = &self.slots[*id as usize];
            slot.hash == hash && slot.word.is(word)
        };
        self.index.find(spread(hash), is_it).copied()
    }

    /// The ID of `word`, if it is interned.
    #[inline]
    pub(crate) fn find(&self, word: impl AsRef<[u8]>) -> Option<LevelId> {
        self.find_hashed(self.hash(word.as_ref()), word.as_ref())
    }

    /// Whether `id` is the ID of `word`.
    #[inline]
    pub(crate) fn is(&self, id: LevelId, word: &[u8]) -> bool {
        self.slots.get(id as usize).is_some_and(|slot| slot.word.is(word))
    }

    /// Interns `word`, or increments its reference count, and returns its ID.
    pub(crate) fn acquire(&mut self, word: &str) -> LevelId {
        let hash = self.hash(word.as_bytes());
        if let Some(id) = self.find_hashed(hash, word.as_bytes()) {
            self.slots[id as usize].refs += 1;
            return id;
        }
        let slot = Slot { word: Word::new(word), refs: 1, hash };
        let id = match self.free.pop() {
            Some(id) => {
                self.slots[id as usize] = slot;
                id
            }
            None => {
                self.slots.push(slot);
                LevelId::try_from(self.slots.len() - 1).expect("memory runs out before 2^32 words")
            }
        };
        let slots = &self.slots;
        self.index.insert_unique(spread(hash), id, |id| spread(slots[*id as usize].hash));
        id
    }

    /// Decrements a word's reference count, and frees the word at zero.
    pub(crate) fn release(&mut self, id: LevelId) {
        let slot = &mut self.slots[id as usize];
        slot.refs -= 1;
        if slot.refs > 0 {
            return;
        }
        slot.word = Word::new("");
        let hash = spread(slot.hash);
        if let Ok(entry) = self.index.find_entry(hash, |other| *other == id) {
            entry.remove();
        }
        self.free.push(id);
    }

    /// The number of distinct topic levels that are interned.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.index.len()
    }
}

/// The literal edges of all trie nodes in one flat hash table: (parent, word) → child.
#[derive(Clone, Default)]
pub(crate) struct Edges {
    table: Parts<Edge>,
    hasher: DefaultHashBuilder,
}

#[derive(Clone, Copy)]
struct Edge {
    parent: u32,
    level: LevelId,
    child: u32,
}

impl Edges {
    #[inline]
    fn hash(hasher: &DefaultHashBuilder, parent: u32, level: LevelId) -> u64 {
        hasher.hash_one(u64::from(parent) << 32 | u64::from(level))
    }

    #[inline]
    pub(crate) fn get(&self, parent: u32, level: LevelId) -> Option<u32> {
        let hash = Self::hash(&self.hasher, parent, level);
        self.table
            .of(hash)
            .find(hash, |edge| edge.parent == parent && edge.level == level)
            .map(|edge| edge.child)
    }

    /// Sets the child of an edge. Returns true if the edge is new.
    pub(crate) fn set(&mut self, parent: u32, level: LevelId, child: u32) -> bool {
        let hash = Self::hash(&self.hasher, parent, level);
        let is_it = |edge: &Edge| edge.parent == parent && edge.level == level;
        if let Some(edge) = self.table.of_mut(hash).find_mut(hash, is_it) {
            edge.child = child;
            return false;
        }
        let hasher = &self.hasher;
        self.table.of_mut(hash).insert_unique(hash, Edge { parent, level, child }, |edge| {
            Self::hash(hasher, edge.parent, edge.level)
        });
        true
    }

    /// Removes an edge. Returns true if it existed.
    pub(crate) fn remove(&mut self, parent: u32, level: LevelId) -> bool {
        let hash = Self::hash(&self.hasher, parent, level);
        let is_it = |edge: &Edge| edge.parent == parent && edge.level == level;
        match self.table.of_mut(hash).find_entry(hash, is_it) {
            Ok(entry) => {
                entry.remove();
                true
            }
            Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interned_level_is_freed_with_its_last_reference() {
        let mut levels = Levels::default();
        let long = "x".repeat(100);
        let (a, b) = (levels.acquire("a"), levels.acquire(&long));
        assert_eq!(levels.acquire("a"), a);
        assert_ne!(a, b);
        levels.release(a);
        assert_eq!(levels.find("a"), Some(a));
        levels.release(a);
        assert_eq!(levels.find("a"), None);
        assert_eq!(levels.find(&long), Some(b));
        assert_eq!(levels.acquire("c"), a, "a free slot is used again");
        assert_eq!(levels.len(), 2);
    }
}
