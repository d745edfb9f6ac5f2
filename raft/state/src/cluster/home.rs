//! The register of a home: which node serves it, and which copies of its journal are in sync. It changes
//! only by compare-and-swap; what to swap in is decided in `spanmq-replica`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// One node's copy of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Where it is.
    pub node: NodeId,
    /// Random, and new each time the files are opened: they may have lost something in between.
    pub run: u64,
}

/// The sessions that began on one node, with their journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The id of that node. Routes and the session directory name it wherever the home is served.
    pub id: NodeId,
    /// Its name, which outlives its membership here.
    pub name: Arc<str>,
    /// Small and unique among homes: it selects lanes of the cluster port.
    pub number: u16,
    /// 1 at first, and one more with each change.
    pub version: u64,
    /// Grows each time a node begins to serve it.
    pub epoch: u64,
    /// The node that serves it in this epoch.
    pub server: NodeId,
    /// The copies that have every confirmed record, the server's among them.
    pub in_sync: Vec<Replica>,
}

impl Home {
    /// Whether it no longer depends on its own node alone. Its sessions then never leave it.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.in_sync.len() > 1 || self.server != self.id
    }

    /// Whether a copy on `node` is in sync, of whichever run.
    #[must_use]
    pub fn is_on(&self, node: NodeId) -> bool {
        self.in_sync.iter().any(|copy| copy.node == node)
    }
}
