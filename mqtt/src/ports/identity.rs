//! Which home a broker instance serves, and on which node.

use std::sync::Arc;

use spanmq_state::{Incarnation, NodeId};

/// The home ID of a broker instance that has no sessions and only accepts connections. No home has
/// this ID, so every route leads elsewhere.
pub const NO_HOME: NodeId = 0;

/// The identity of a broker instance in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The ID of the instance's home, or [`NO_HOME`].
    pub node: NodeId,
    /// Node name, for `$SYS` and REST.
    pub name: Arc<str>,
    /// The home's epoch, which starts at 1 and increases each time the home gets a primary.
    pub epoch: u64,
}

impl Identity {
    /// The number under which the home announces its routes. Released versions use the node's
    /// restart count for a home without copies, which is always lower.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        (1 << 32) + self.epoch
    }

    pub(crate) fn has_home(&self) -> bool {
        self.node != NO_HOME
    }
}
