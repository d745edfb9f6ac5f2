//! Tracks the multi-part replacement of a node's full route set when the node starts or returns.

use std::collections::HashSet;
use std::sync::Arc;

use crate::digest::EntryHash;
use crate::types::{Incarnation, NodeId};

/// Identifies a route: the shared group, if any, and the filter.
pub(crate) type RouteKey = (Option<Arc<str>>, Arc<str>);

/// The route table's record of a node's current incarnation.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeRun {
    /// The incarnation whose route batches are accepted.
    pub incarnation: Incarnation,
    /// Whether the node has registered with `ReplaceNode`, with no `NodeGone` since.
    pub live: bool,
    /// Number of routes that the node has.
    pub entries: u64,
    /// The replacement of the node's route set, while one is in progress.
    pub(crate) replacing: Option<Arc<Replacing>>,
}

/// The routes received so far while a node resends its full route set in several parts. When the
/// last part arrives, the node's routes that were not listed are removed.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Replacing {
    pub(crate) next_part: u32,
    pub(crate) seen: HashSet<RouteKey>,
    sum: u64,
}

impl Replacing {
    pub(crate) fn at(next_part: u32) -> Self {
        Self { next_part, ..Self::default() }
    }

    pub(crate) fn see(&mut self, key: RouteKey) {
        let hash = hash(&key);
        if self.seen.insert(key) {
            self.sum = self.sum.wrapping_add(hash);
        }
    }

    pub(crate) fn forget(&mut self, key: &RouteKey) {
        if self.seen.remove(key) {
            self.sum = self.sum.wrapping_sub(hash(key));
        }
    }
}

impl NodeRun {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        Self { incarnation, live: false, entries: 0, replacing: None }
    }

    pub(crate) fn hash(&self, node: NodeId) -> u64 {
        let hash = EntryHash::new(21).u64(node).u64(self.incarnation).u64(u64::from(self.live));
        match &self.replacing {
            None => hash.finish(),
            Some(replacing) => {
                hash.u64(u64::from(replacing.next_part) + 1).u64(replacing.sum).finish()
            }
        }
    }
}

fn hash(key: &RouteKey) -> u64 {
    let hash = EntryHash::new(22).text(&key.1);
    key.0.as_ref().map_or(hash, |group| hash.text(group)).finish()
}
