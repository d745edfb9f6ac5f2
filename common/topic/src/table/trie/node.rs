//! A node of the wildcard trie: its offset in the filter text, its entries and its children.

use super::{NONE, UNKNOWN, is_leaf};
use crate::levels::LevelId;

#[derive(Clone)]
pub(super) struct Node {
    /// Byte offset at which the next level starts, in the text of every filter below this node.
    pub(super) text_at: u32,
    pub(super) parent: u32,
    /// The interned word on the edge from the parent to this node.
    pub(super) level: LevelId,
    pub(super) plus: u32,
    /// Entry index of the filter that ends at this node. `hash` is the index for that filter +
    /// `/#`.
    pub(super) here: u32,
    pub(super) hash: u32,
    pub(super) first_level: LevelId,
    pub(super) first: u32,
    /// Number of further literal children, which are stored in the shared edge table.
    pub(super) spilled: u32,
}

impl Node {
    pub(super) fn new(parent: u32, level: LevelId, text_at: u32) -> Self {
        Self {
            text_at,
            parent,
            level,
            plus: NONE,
            here: NONE,
            hash: NONE,
            first_level: UNKNOWN,
            first: NONE,
            spilled: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        [self.plus, self.here, self.hash, self.first] == [NONE; 4] && self.spilled == 0
    }

    /// If exactly one filter is stored at this node or in a leaf child, returns it as a leaf.
    pub(super) fn only_entry(&self, leaf: impl Fn(u32) -> u32) -> Option<u32> {
        let mut held = [self.here, self.hash, self.plus, self.first]
            .into_iter()
            .enumerate()
            .filter(|(_, c)| *c != NONE);
        match (held.next(), held.next(), self.spilled) {
            (Some((place, child)), None, 0) if place < 2 => Some(leaf(child)),
            (Some((_, child)), None, 0) if is_leaf(child) => Some(child),
            _ => None,
        }
    }
}
