//! Commands about alarms.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{Millis, NodeId};

/// A change to the alarms. An alarm is identified by its name and the node that raised it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmCommand {
    /// Raises an alarm, or updates its message and details if it is already active.
    Activate {
        /// The alarm's name. It comes from [`AlarmKind`](crate::AlarmKind), which documents it.
        name: Arc<str>,
        /// The node that raises the alarm; 0 means the cluster as a whole.
        node: NodeId,
        /// A human-readable description.
        message: Arc<str>,
        /// Details as JSON text.
        details: Arc<str>,
        /// The activation time, by the proposer's clock.
        at_ms: Millis,
    },
    /// Deactivates an alarm and moves it to the history.
    Deactivate {
        name: Arc<str>,
        /// The node that raised the alarm.
        node: NodeId,
        /// The deactivation time, by the proposer's clock.
        at_ms: Millis,
    },
    /// Empties the history.
    ClearHistory,
}

/// The result of an [`AlarmCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmReply {
    /// The command was applied.
    Done,
    /// The alarm was already active (`Activate`) or was not active (`Deactivate`).
    Unchanged,
    /// The limit of 10,000 active alarms is reached.
    TooMany,
}
