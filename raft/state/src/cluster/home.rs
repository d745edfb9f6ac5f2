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

/// The record of a home: the sessions created on one node, and their journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The ID of the home's original node. Routes and the session directory use this ID whichever
    /// node is the primary.
    pub id: NodeId,
    /// The name of the original node. It is kept after that node leaves the cluster.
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
    /// Whether the home has several in-sync copies or is served by another node. The sessions of
    /// such a home never move to another home.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.in_sync.len() > 1 || self.server != self.id
    }

    /// Whether `node` has an in-sync copy, regardless of the copy's `run` ID.
    #[must_use]
    pub fn is_on(&self, node: NodeId) -> bool {
        self.in_sync.iter().any(|copy| copy.node == node)
    }
}
