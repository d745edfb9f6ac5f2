//! The trie of filters with wildcards.
//!
//! - A path used by only one filter is compressed: its first unshared edge ends in a *leaf*, and
//!   the rest is compared as text. A second filter on that path pushes the leaf one node down.
//! - Words (topic levels) are interned, so an edge is found and compared by two integers.
//! - A node stores its first literal child inline. Only nodes with several use the flat edge table,
//!   which keeps narrow chains, typical of adversarial filters, out of that table.
//! - Leaves with many levels and several `+` are compared by hash sums ([`deep`]), others as text.
//! - All filters below a node share their text up to `text_at`, so one offset serves them all.

mod deep;
mod last_match;
mod node;
mod walk;

use crate::algebra::split_word;
use crate::filter::TopicFilter;
use crate::levels::{Edges, LevelId, Levels};
use deep::{DeepFilter, Keys};
pub use last_match::LastMatch;
use last_match::Version;
use node::Node;

const ROOT: u32 = 0;
/// Sentinel for a missing child or entry.
const NONE: u32 = u32::MAX;
/// The bit that marks a child reference as a leaf, which holds a single filter. The other bits are
/// the index of that filter's entry or of its `DeepFilter`.
const LEAF: u32 = 1 << 31;
/// The bit that marks a leaf whose filter has many levels and several `+`, and so is matched by
/// hash sums (`DeepFilter`) instead of as text.
const DEEP: u32 = 1 << 30;
/// The level ID that labels a `+` edge.
const PLUS: LevelId = LevelId::MAX;
/// The level ID of a topic word that is not interned, and so matches no literal edge.
const UNKNOWN: LevelId = LevelId::MAX - 1;

/// Where an entry is attached: at a node, at a node's `#`, or as a leaf below a node.
#[derive(Clone, Copy)]
enum Place {
    Here(u32),
    Hash(u32),
    Leaf { node: u32, level: LevelId },
}

#[inline]
fn is_leaf(child: u32) -> bool {
    child != NONE && child & LEAF != 0
}

fn number(count: usize) -> u32 {
    let number = u32::try_from(count).ok().filter(|n| n & (LEAF | DEEP) == 0);
    number.expect("memory runs out before 2^30 filters")
}

/// Stores an item in a free slot, or appends it, and returns its index.
fn put<T>(items: &mut Vec<T>, free: &mut Vec<u32>, item: T) -> u32 {
    match free.pop() {
        Some(place) => {
            items[place as usize] = item;
            place
        }
        None => {
            items.push(item);
            number(items.len() - 1)
        }
    }
}

#[derive(Clone)]
pub(super) struct WildTrie<V> {
    nodes: Vec<Node>,
    free_nodes: Vec<u32>,
    entries: Vec<Option<(TopicFilter, V)>>,
    free_entries: Vec<u32>,
    /// For each entry, the index of its `DeepFilter` in `deep`, or [`NONE`].
    deep_at: Vec<u32>,
    deep: Vec<DeepFilter>,
    free_deep: Vec<u32>,
    keys: Keys,
    levels: Levels,
    edges: Edges,
    /// Changes whenever a filter is added or removed.
    version: Version,
}

impl<V> Default for WildTrie<V> {
    fn default() -> Self {
        Self {
            nodes: vec![Node::new(NONE, UNKNOWN, 0)],
            free_nodes: Vec::new(),
            entries: Vec::new(),
            free_entries: Vec::new(),
            deep_at: Vec::new(),
            deep: Vec::new(),
            free_deep: Vec::new(),
            keys: Keys::default(),
            levels: Levels::default(),
            edges: Edges::default(),
            version: Version::default(),
        }
    }
}

impl<V> WildTrie<V> {
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free_entries.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicFilter, &V)> {
        self.entries.iter().flatten().map(|(filter, value)| (filter, value))
    }

    /// The entries of every `parts`-th run of slots. An entry keeps its slot until it is removed.
    pub(super) fn part(
        &self,
        part: usize,
        parts: usize,
    ) -> impl Iterator<Item = (&TopicFilter, &V)> {
        const RUN_SLOTS: usize = 64;
        let slots = self.entries.chunks(RUN_SLOTS).skip(part).step_by(parts).flatten();
        slots.flatten().map(|(filter, value)| (filter, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&TopicFilter, &mut V)> {
        self.entries.iter_mut().flatten().map(|(filter, value)| (&*filter, value))
    }

    pub(super) fn get(&self, filter: &str) -> Option<&V> {
        let (entry, _) = self.find(filter)?;
        Some(&self.entry(entry).1)
    }

    pub(super) fn get_mut(&mut self, filter: &str) -> Option<&mut V> {
        let (entry, _) = self.find(filter)?;
        Some(self.value_mut(entry))
    }

    pub(super) fn insert(&mut self, filter: TopicFilter, value: V) -> Option<V> {
        if let Some((entry, _)) = self.find(&filter) {
            return Some(std::mem::replace(self.value_mut(entry), value));
        }
        self.add(filter, value);
        None
    }

    pub(super) fn get_or_insert_with(
        &mut self,
        filter: &TopicFilter,
        value: impl FnOnce() -> V,
    ) -> &mut V {
        let entry = match self.find(filter) {
            Some((entry, _)) => entry,
            None => self.add(filter.clone(), value()),
        };
        self.value_mut(entry)
    }

    pub(super) fn remove(&mut self, filter: &str) -> Option<V> {
        let (entry, place) = self.find(filter)?;
        let (_, value) = self.entries[entry as usize].take()?;
        self.version = Version::next();
        self.free_entries.push(entry);
        let deep = std::mem::replace(&mut self.deep_at[entry as usize], NONE);
        if deep != NONE {
            self.free_deep.push(deep);
        }
        let node = match place {
            Place::Here(node) => {
                self.node_mut(node).here = NONE;
                node
            }
            Place::Hash(node) => {
                self.node_mut(node).hash = NONE;
                node
            }
            Place::Leaf { node, level } => {
                self.detach(node, level);
                node
            }
        };
        self.prune(node);
        Some(value)
    }

    fn node(&self, at: u32) -> &Node {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        &mut self.nodes[at as usize]
    }

    fn entry(&self, entry: u32) -> &(TopicFilter, V) {
        self.entries[entry as usize].as_ref().expect("the trie refers to live entries")
    }

    /// The `DeepFilter` of a leaf, if the leaf has the `DEEP` flag.
    fn deep_filter(&self, leaf: u32) -> Option<&DeepFilter> {
        if leaf & DEEP == 0 { None } else { self.deep.get((leaf ^ DEEP) as usize) }
    }

    /// Encodes an entry as a leaf child reference.
    fn leaf(&self, entry: u32) -> u32 {
        match self.deep_at[entry as usize] {
            NONE => LEAF | entry,
            deep => LEAF | DEEP | deep,
        }
    }

    /// The entry index that a leaf child refers to.
    fn entry_of(&self, child: u32) -> u32 {
        let leaf = child & !LEAF;
        self.deep_filter(leaf).map_or(leaf, |deep| deep.entry)
    }

    fn value_mut(&mut self, entry: u32) -> &mut V {
        &mut self.entries[entry as usize].as_mut().expect("the trie refers to live entries").1
    }

    #[inline]
    fn child(&self, at: u32, level: LevelId) -> u32 {
        let node = self.node(at);
        match level {
            PLUS => node.plus,
            UNKNOWN => NONE,
            _ if node.first_level == level => node.first,
            _ if node.spilled > 0 => self.edges.get(at, level).unwrap_or(NONE),
            _ => NONE,
        }
    }

    /// Looks up exactly this filter; returns its entry index and where it is attached.
    fn find(&self, filter: &str) -> Option<(u32, Place)> {
        let mut at = ROOT;
        loop {
            let node = self.node(at);
            let Some(rest) = filter.get(node.text_at as usize..) else {
                return (node.here != NONE).then_some((node.here, Place::Here(at)));
            };
            let (word, _) = split_word(rest);
            let level = match word {
                "#" => return (node.hash != NONE).then_some((node.hash, Place::Hash(at))),
                "+" => PLUS,
                _ => self.levels.find(word)?,
            };
            let child = self.child(at, level);
            if child == NONE {
                return None;
            }
            if is_leaf(child) {
                let entry = self.entry_of(child);
                let same = *self.entry(entry).0 == *filter;
                return same.then_some((entry, Place::Leaf { node: at, level }));
            }
            at = child;
        }
    }

    /// Adds a filter that is not there yet.
    fn add(&mut self, filter: TopicFilter, value: V) -> u32 {
        self.version = Version::next();
        let entry = self.take_slot(filter.clone(), value);
        let mut at = ROOT;
        while let Some((level, child)) = self.try_attach(at, &filter, entry) {
            at = if is_leaf(child) {
                self.push_down(at, level, self.entry_of(child))
            } else {
                child
            };
        }
        entry
    }

    fn take_slot(&mut self, filter: TopicFilter, value: V) -> u32 {
        let entry = put(&mut self.entries, &mut self.free_entries, Some((filter, value)));
        let deep = DeepFilter::new(&self.entry(entry).0, entry, &self.keys);
        let deep = deep.map_or(NONE, |deep| put(&mut self.deep, &mut self.free_deep, deep));
        self.deep_at.resize(self.entries.len(), NONE);
        self.deep_at[entry as usize] = deep;
        entry
    }

    /// Attaches the entry to node `at`, or returns the existing edge and child to descend into.
    fn try_attach(&mut self, at: u32, filter: &str, entry: u32) -> Option<(LevelId, u32)> {
        let Some(rest) = filter.get(self.node(at).text_at as usize..) else {
            self.node_mut(at).here = entry;
            return None;
        };
        let (word, _) = split_word(rest);
        let level = match word {
            "#" => {
                self.node_mut(at).hash = entry;
                return None;
            }
            "+" => PLUS,
            _ => self.levels.find(word).unwrap_or(UNKNOWN),
        };
        let child = self.child(at, level);
        if child != NONE {
            return Some((level, child));
        }
        let level = if level == PLUS { PLUS } else { self.levels.acquire(word) };
        self.attach(at, level, self.leaf(entry));
        None
    }

    /// Inserts a node between `at` and its leaf, which moves down one level.
    fn push_down(&mut self, at: u32, level: LevelId, entry: u32) -> u32 {
        let filter = self.entry(entry).0.clone();
        let word_at = self.node(at).text_at as usize;
        let (word, _) =
            filter.get(word_at..).map(split_word).expect("a leaf has a word for its edge");
        // The new node's text offset is past the filter's end if the filter ends with this level.
        // That is intended: `filter.get(offset..)` then returns `None`, which means "ends here".
        let node = Node::new(at, level, number(word_at + word.len() + 1));
        let new = put(&mut self.nodes, &mut self.free_nodes, node);
        self.attach(at, level, new);
        let in_the_way = self.try_attach(new, &filter, entry);
        debug_assert!(in_the_way.is_none(), "a new node has no children");
        new
    }

    /// Sets the child of an edge, creating the edge if needed.
    fn attach(&mut self, at: u32, level: LevelId, child: u32) {
        let node = &mut self.nodes[at as usize];
        if level == PLUS {
            node.plus = child;
        } else if node.first_level == level || (node.first == NONE && node.spilled == 0) {
            (node.first_level, node.first) = (level, child);
        } else if self.edges.set(at, level, child) {
            node.spilled += 1;
        }
    }

    /// Removes an edge and releases its interned word.
    fn detach(&mut self, at: u32, level: LevelId) {
        let node = &mut self.nodes[at as usize];
        if level == PLUS {
            node.plus = NONE;
            return;
        }
        if node.first_level == level {
            (node.first_level, node.first) = (UNKNOWN, NONE);
        } else if self.edges.remove(at, level) {
            node.spilled -= 1;
        }
        self.levels.release(level);
    }

    /// Frees empty nodes from `at` upwards, and turns a node with one entry back into a leaf.
    fn prune(&mut self, mut at: u32) {
        while at != ROOT {
            let node = self.node(at).clone();
            if node.is_empty() {
                self.detach(node.parent, node.level);
            } else if let Some(entry) = node.only_entry(|entry| self.leaf(entry)) {
                if node.first != NONE {
                    self.detach(at, node.first_level);
                }
                self.attach(node.parent, node.level, entry);
            } else {
                return;
            }
            self.free_nodes.push(at);
            at = node.parent;
        }
    }

    /// The number of nodes in use, including the root, and the number of interned words.
    #[cfg(test)]
    fn footprint(&self) -> (usize, usize) {
        (self.nodes.len() - self.free_nodes.len(), self.levels.len())
    }
}

#[cfg(test)]
mod tests;
