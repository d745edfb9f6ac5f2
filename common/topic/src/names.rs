//! A table from topic names to values that is searched with a filter, for retained messages.
//!
//! The cost of a write is mostly cache misses, so each step down the trie touches little memory: a
//! node stores its word inline, and its first child, often the only one, needs no index lookup.

use std::hash::BuildHasher;
use std::ops::ControlFlow;

use spanmq_hash::{DefaultHashBuilder, HashTable};

use crate::algebra::split_word;
use crate::name::TopicName;
use crate::paged::Paged;
use crate::word::{Word, fold, spread};

const ROOT: u32 = 0;
const NONE: u32 = u32::MAX;

/// A trie node for one topic level. Siblings form a doubly linked list, so that removal is cheap.
#[derive(Clone)]
struct Node {
    parent: u32,
    word: Word,
    /// Hash of `parent` and `word`.
    hash: u32,
    first_child: u32,
    next: u32,
    previous: u32,
    entry: u32,
}

/// Topic names with one value each, kept in a trie.
///
/// Memory freed by a removal is used again by the next insertion.
#[derive(Clone)]
pub struct NameTable<V> {
    nodes: Paged<Node>,
    free_nodes: Vec<u32>,
    entries: Paged<Option<(TopicName, V)>>,
    free_entries: Vec<u32>,
    /// Hash index of nodes by parent and word. The first child of each node is not in it.
    index: HashTable<u32>,
    hasher: DefaultHashBuilder,
}

impl<V> Default for NameTable<V> {
    fn default() -> Self {
        let mut nodes = Paged::new();
        nodes.push(Node::new(NONE, "", 0));
        Self {
            nodes,
            free_nodes: Vec::new(),
            entries: Paged::new(),
            free_entries: Vec::new(),
            index: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
        }
    }
}

impl Node {
    fn new(parent: u32, word: &str, hash: u32) -> Self {
        let word = Word::new(word);
        Self { parent, word, hash, first_child: NONE, next: NONE, previous: NONE, entry: NONE }
    }
}

impl<V> NameTable<V> {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        self.entries.len() - self.free_entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, name: &str) -> Option<&V> {
        let entry = self.node(self.find(name)?).entry;
        (entry != NONE).then(|| &self.entry(entry).1)
    }

    /// Sets the value of a name and returns the previous value.
    pub fn insert(&mut self, name: TopicName, value: V) -> Option<V> {
        let mut at = ROOT;
        for word in words(&name) {
            at = self.child(at, word).unwrap_or_else(|| self.add_child(at, word));
        }
        let entry = self.node(at).entry;
        if entry != NONE {
            let slot = self.entries[entry as usize].as_mut().expect("nodes refer to live entries");
            return Some(std::mem::replace(&mut slot.1, value));
        }
        let entry = match self.free_entries.pop() {
            Some(entry) => {
                self.entries[entry as usize] = Some((name, value));
                entry
            }
            None => {
                self.entries.push(Some((name, value)));
                number(self.entries.len() - 1)
            }
        };
        self.node_mut(at).entry = entry;
        None
    }

    pub fn remove(&mut self, name: &str) -> Option<V> {
        let mut at = self.find(name)?;
        let entry = std::mem::replace(&mut self.node_mut(at).entry, NONE);
        let (_, value) = self.entries.get_mut(entry as usize)?.take()?;
        self.free_entries.push(entry);
        while at != ROOT && self.node(at).entry == NONE && self.node(at).first_child == NONE {
            at = self.remove_leaf(at);
        }
        Some(value)
    }

    /// All names with their values, in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicName, &V)> {
        self.entries.iter().flatten().map(|(name, value)| (name, value))
    }

    /// Calls `found` with each name that `filter` matches (T-2), in arbitrary order.
    pub fn for_each_matching(&self, filter: &str, mut found: impl FnMut(&TopicName, &V)) {
        let _ = self.try_for_each_matching(filter, |name, value| {
            found(name, value);
            ControlFlow::<()>::Continue(())
        });
    }

    /// As [`for_each_matching`](Self::for_each_matching), until `found` breaks.
    ///
    /// Cost: a literal level is one hash lookup, `+` visits all children of a trie node, and `#`
    /// its whole subtree.
    pub fn try_for_each_matching<B>(
        &self,
        filter: &str,
        mut found: impl FnMut(&TopicName, &V) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        // Work stack: each item is a node and the rest of the filter, which its children must
        // match.
        let mut open: Vec<(u32, Option<&str>)> = vec![(ROOT, Some(filter))];
        while let Some((at, rest)) = open.pop() {
            let node = self.node(at);
            let Some(rest) = rest else {
                self.visit(node, &mut found)?;
                continue;
            };
            match split_word(rest) {
                ("#", _) => {
                    // `#` also matches the parent level, which is this node; the root has no entry.
                    self.visit(node, &mut found)?;
                    self.for_each_child(at, |child| open.push((child, Some("#"))));
                }
                ("+", rest) => self.for_each_child(at, |child| open.push((child, rest))),
                (word, rest) => open.extend(self.child(at, word).map(|child| (child, rest))),
            }
        }
        ControlFlow::Continue(())
    }

    fn visit<B>(
        &self,
        node: &Node,
        found: &mut impl FnMut(&TopicName, &V) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if node.entry == NONE {
            return ControlFlow::Continue(());
        }
        let (name, value) = self.entry(node.entry);
        found(name, value)
    }

    /// Visits the children that a wildcard matches: at the root, not those starting with `$` (T-2).
    fn for_each_child(&self, at: u32, mut each: impl FnMut(u32)) {
        let mut child = self.node(at).first_child;
        while child != NONE {
            let node = self.node(child);
            if at != ROOT || !node.word.bytes().starts_with(b"$") {
                each(child);
            }
            child = node.next;
        }
    }

    fn node(&self, at: u32) -> &Node {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        &mut self.nodes[at as usize]
    }

    fn entry(&self, entry: u32) -> &(TopicName, V) {
        self.entries[entry as usize].as_ref().expect("nodes refer to live entries")
    }

    fn find(&self, name: &str) -> Option<u32> {
        words(name).try_fold(ROOT, |at, word| self.child(at, word))
    }

    fn hash(&self, parent: u32, word: &str) -> u32 {
        fold(self.hasher.hash_one((parent, word)))
    }

    fn child(&self, parent: u32, word: &str) -> Option<u32> {
        let first = self.node(parent).first_child;
        match self.nodes.get(first as usize)? {
            node if node.word.is(word) => Some(first),
            node if node.next == NONE => None,
            _ => {
                let is_it = |node: &Node| node.parent == parent && node.word.is(word);
                self.index
                    .find(spread(self.hash(parent, word)), |at| is_it(self.node(*at)))
                    .copied()
            }
        }
    }

    /// Adds a node for `word` as the first child of `parent`.
    fn add_child(&mut self, parent: u32, word: &str) -> u32 {
        let next = self.node(parent).first_child;
        let node = Node { next, ..Node::new(parent, word, self.hash(parent, word)) };
        let child = match self.free_nodes.pop() {
            Some(child) => {
                self.nodes[child as usize] = node;
                child
            }
            None => {
                self.nodes.push(node);
                number(self.nodes.len() - 1)
            }
        };
        if next != NONE {
            self.node_mut(next).previous = child;
            let hash = |at: &u32| spread(self.nodes[*at as usize].hash);
            self.index.insert_unique(hash(&next), next, hash);
        }
        self.node_mut(parent).first_child = child;
        child
    }

    /// Frees a node without children or value; returns its parent.
    fn remove_leaf(&mut self, at: u32) -> u32 {
        let Node { parent, next, previous, .. } = *self.node(at);
        if next != NONE {
            self.node_mut(next).previous = previous;
        }
        if previous == NONE {
            self.node_mut(parent).first_child = next;
        } else {
            self.node_mut(previous).next = next;
        }
        let unlisted = if previous == NONE { next } else { at };
        if let Some(node) = self.nodes.get(unlisted as usize)
            && let Ok(entry) = self.index.find_entry(spread(node.hash), |it| *it == unlisted)
        {
            entry.remove();
        }
        self.node_mut(at).word = Word::new("");
        self.free_nodes.push(at);
        parent
    }
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(split_word(name)), |(_, rest)| rest.map(split_word))
        .map(|(word, _)| word)
}

fn number(count: usize) -> u32 {
    u32::try_from(count).ok().filter(|n| *n != NONE).expect("memory runs out before 2^32 names")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(names: &[&str]) -> NameTable<usize> {
        let mut table = NameTable::new();
        for (value, name) in names.iter().enumerate() {
            table.insert(TopicName::new(*name).unwrap(), value);
        }
        table
    }

    fn found(table: &NameTable<usize>, filter: &str) -> Vec<String> {
        let mut names = Vec::new();
        table.for_each_matching(filter, |name, _| names.push(name.to_string()));
        names.sort();
        names
    }

    #[test]
    fn wildcard_filters_find_matching_names_t2() {
        let table = table(&["a", "a/b", "a/b/c", "a/", "/", "$SYS/a", "b/b", "$"]);
        assert_eq!(found(&table, "#"), ["/", "a", "a/", "a/b", "a/b/c", "b/b"]);
        assert_eq!(found(&table, "a/#"), ["a", "a/", "a/b", "a/b/c"]);
        assert_eq!(found(&table, "a/+"), ["a/", "a/b"]);
        assert_eq!(found(&table, "+/b"), ["a/b", "b/b"]);
        assert_eq!(found(&table, "+"), ["a"]);
        assert_eq!(found(&table, "+/+"), ["/", "a/", "a/b", "b/b"]);
        assert_eq!(found(&table, "$SYS/#"), ["$SYS/a"]);
        assert_eq!(found(&table, "$SYS/+"), ["$SYS/a"]);
        assert_eq!(found(&table, "a/b"), ["a/b"]);
        assert_eq!(found(&table, "a/c"), Vec::<String>::new());
    }

    #[test]
    fn removing_the_last_name_frees_all_trie_nodes() {
        let names = ["a", "a/b", "a/b/c", "x//y", "x//z"];
        let mut table = table(&names);
        assert_eq!(table.remove("a/b"), Some(1));
        assert_eq!(table.remove("a/b"), None);
        assert_eq!(table.get("a/b/c"), Some(&2));
        for name in names {
            table.remove(name);
        }
        assert_eq!((table.len(), table.index.len()), (0, 0));
        assert_eq!(table.nodes.len() - table.free_nodes.len(), 1);
        let nodes = table.nodes.len();
        table.insert(TopicName::new("p/q/r").unwrap(), 9);
        assert_eq!(table.nodes.len(), nodes, "free nodes are used again");
    }

    #[test]
    fn matching_stops_when_the_callback_breaks() {
        let table = table(&["a/1", "a/2", "a/3"]);
        let mut seen = 0;
        let flow = table.try_for_each_matching("a/+", |_, _| {
            seen += 1;
            if seen == 2 { ControlFlow::Break("full") } else { ControlFlow::Continue(()) }
        });
        assert_eq!((flow, seen), (ControlFlow::Break("full"), 2));
    }
}
