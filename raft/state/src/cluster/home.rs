//! The replicated record of a home: its primary node, and which copies of its journal are in sync.
//! It changes only by compare-and-swap; `spanmq-replica` decides the new value.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// One node's copy of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node that stores this copy.
    pub node: NodeId,
    /// A random ID of this copy, regenerated each time its journal files are opened, because they
    /// may have lost data while closed.
    pub run: u64,
}

/// The record of a home: a set of sessions that move together, and their journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The ID by which routes and the session directory name the home, whichever node is its
    /// primary. A node's first home has the ID of that node.
    pub id: NodeId,
    /// The name of the node that opened the home, followed by `/2`, `/3`, … unless it is that
    /// node's first home.
    pub name: Arc<str>,
    /// A small number, unique among homes, that selects the home's channels on the cluster port.
    pub number: u16,
    /// The compare-and-swap version. It starts at 1 and increases by one with each change.
    pub version: u64,
    /// Increases each time a node starts serving the home as its primary.
    pub epoch: u64,
    /// The primary: the node that serves the home in this epoch.
    pub server: NodeId,
    /// The copies that have every confirmed journal record, including the primary's copy.
    pub in_sync: Vec<Replica>,
}

impl Home {
    /// Whether the journal is in sync on more than one node.
    #[must_use]
    pub fn has_mirrors(&self) -> bool {
        self.in_sync.len() > 1
    }

    /// The name of the node that opened the home.
    #[must_use]
    pub fn origin(&self) -> &str {
        self.name.split_once('/').map_or(&self.name, |(node, _)| node)
    }

    /// Whether `node` has an in-sync copy, regardless of the copy's `run` ID.
    #[must_use]
    pub fn is_on(&self, node: NodeId) -> bool {
        self.in_sync.iter().any(|copy| copy.node == node)
    }
}
