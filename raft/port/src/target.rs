//! The nodes to dial, and those of them that this node reaches directly.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::dial_map::DialMap;
use crate::identity::NodeId;

/// The node to dial and its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    /// The expected node ID; `None` accepts any node.
    pub(crate) node: Option<NodeId>,
    pub(crate) name: Option<String>,
    /// The node's `host:port`, before any address rewriting by a `DialMap`.
    pub(crate) address: String,
}

impl Target {
    pub(crate) fn rewritten<'a>(&'a self, map: &'a DialMap) -> &'a str {
        map.rewrite(self.node, self.name.as_deref(), &self.address)
    }
}

/// The members to which this node has a direct raft connection.
#[derive(Debug, Default)]
pub(crate) struct Neighbours(Mutex<BTreeMap<NodeId, Target>>);

impl Neighbours {
    /// Lists `node` until the result is dropped.
    pub(crate) fn add(self: &Arc<Self>, node: NodeId, target: Target) -> Listed {
        self.0.lock().insert(node, target);
        Listed(Arc::clone(self), node)
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Target> {
        self.0.lock().get(&node).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Target> {
        self.0.lock().values().cloned().collect()
    }
}

/// An entry in [`Neighbours`].
pub(crate) struct Listed(Arc<Neighbours>, NodeId);

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
