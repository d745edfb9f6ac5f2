//! Commands about routes: which node wants which topic filter.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{Incarnation, NodeId};

/// One change to the routes of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteChange {
    /// The node has its first non-shared subscription to the filter.
    Add(Arc<str>),
    /// The node lost its last non-shared subscription to the filter.
    Remove(Arc<str>),
    /// Sets the node's member count in a shared group; 0 removes the route.
    Shared {
        group: Arc<str>,
        /// The filter without `$share/group/`.
        filter: Arc<str>,
        /// The node's number of members in the shared group, encoded as a [`crate::MemberCount`].
        members: u32,
    },
}

/// A change to the route table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteCommand {
    /// Incremental route changes from a node that has registered this incarnation with
    /// [`RouteCommand::ReplaceNode`].
    RouteBatch {
        /// The node whose routes change.
        node: NodeId,
        /// The node's incarnation.
        incarnation: Incarnation,
        /// The changes, applied in order. Applying them again has no further effect.
        changes: Vec<RouteChange>,
    },
    /// Removes the routes of a node whose lease has ended. Its incremental route changes are then
    /// refused with [`RouteReply::NeedReplace`] until it resends all its routes, so none are
    /// missing if the node returns (P5).
    NodeGone {
        /// The node whose routes are removed.
        node: NodeId,
        /// The incarnation that ended. A newer incarnation is not affected.
        incarnation: Incarnation,
    },
    /// Replaces the full route set of a node that starts or returns, in parts that fit into a log
    /// entry. Existing routes stay active throughout; those that no part lists are removed with the
    /// last part.
    ReplaceNode {
        /// The node whose routes are replaced.
        node: NodeId,
        /// The node's incarnation. Once the first part is applied, route commands from older
        /// incarnations are refused.
        incarnation: Incarnation,
        /// The part number, counting from 0. Part 0 restarts the replacement.
        part: u32,
        /// Whether this is the last part.
        last: bool,
        /// The plain and shared routes of this part. A `Remove` is ignored here.
        routes: Vec<RouteChange>,
    },
}

/// The result of a [`RouteCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteReply {
    /// The command was applied. Invalid filters were skipped and counted.
    Done {
        /// Number of routes added or changed.
        changed: u32,
        /// Number of routes removed.
        removed: u32,
        /// Number of changes skipped because of an invalid filter or an empty group name.
        invalid: u32,
    },
    /// The node's routes were removed by `NodeGone`, or this incarnation is not registered. It must
    /// send its full set first.
    NeedReplace,
    /// A part of a `ReplaceNode` sequence arrived out of order. The node must resend all its
    /// routes, starting with part 0.
    PartOutOfOrder {
        /// The part number that was expected.
        expected: u32,
    },
    /// A newer incarnation of the node is registered; nothing changed.
    StaleIncarnation {
        /// The registered incarnation.
        stored: Incarnation,
    },
}
