//! REST types for MQTT listeners, in EMQX's format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One MQTT listener, aggregated over all responding nodes that have a listener with its ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Listener {
    /// Listener ID in the form `TYPE:NAME`.
    pub id: String,
    /// `tcp`, `ssl`, `ws` or `wss`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The listener's name in the configuration.
    pub name: String,
    /// The listener's bound address on the first node.
    pub bind: String,
    /// Always true, because disabled listeners are not listed.
    pub enable: bool,
    /// Number of nodes that have this listener.
    pub number: usize,
    /// Connection counts summed over all nodes.
    pub status: ListenerStatus,
    /// The listener's state on each node.
    pub node_status: Vec<NodeListener>,
}

/// A listener on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeListener {
    /// Name of the node.
    pub node: String,
    /// The listener's bound address.
    pub bind: String,
    /// The listener's connection counts.
    pub status: ListenerStatus,
    /// The configured rate and burst limits, by configuration key.
    pub limits: BTreeMap<String, String>,
    /// Number of certificates in the listener's revocation lists. Absent if it uses no such lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_certificates: Option<usize>,
}

/// The connection counts of a listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListenerStatus {
    /// Always true, because a node does not start unless all its listeners do.
    pub running: bool,
    /// Number of open connections.
    pub current_connections: u64,
    /// The connection limit: a number, or `infinity`.
    pub max_connections: serde_json::Value,
}
