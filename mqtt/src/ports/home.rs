//! What the broker needs from the node to serve one home.

use std::sync::Arc;

use spanmq_state::{Epoch, Incarnation, NodeId};

use super::BoxFuture;
use super::directory::{Directory, OrphanedWill};

/// The ID of a home. A node's first home has the ID of that node.
pub type HomeId = NodeId;

/// The identity of a home for one epoch, and the interfaces that depend on it.
#[derive(Clone)]
pub struct HomePorts {
    pub id: HomeId,
    /// Starts at 1, and increases each time the home gets a primary.
    pub epoch: u64,
    pub directory: Arc<dyn Directory>,
    pub former: Arc<dyn FormerConnections>,
}

impl HomePorts {
    /// The number under which the home announces its routes. It exceeds a node's restart count, under
    /// which 0.1.0 and 0.2.0 have stored the routes of a home without copies.
    pub(crate) const fn incarnation(&self) -> Incarnation {
        (1 << 32) + self.epoch
    }
}

/// Orders a new connection in one home behind the client's earlier ones.
pub trait FormerConnections: Send + Sync + 'static {
    /// Waits until the wills of the client's connections before `epoch` are published. Returns the
    /// wills that the nodes of those connections cannot publish, oldest first. The caller must
    /// publish them before any message of the new connection.
    fn wills(&self, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Vec<OrphanedWill>>;

    /// Waits until the client's connections before `epoch` in other homes are closed, and their
    /// `disconnected` events delivered. The caller limits the time.
    fn events(&self, _client_id: Arc<str>, _epoch: Epoch) -> BoxFuture<()> {
        Box::pin(async {})
    }
}
