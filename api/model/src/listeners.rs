//! MQTT listeners, in EMQX's form.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The listeners of one name, on all nodes that answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Listener {
    /// `TYPE:NAME`.
    pub id: String,
    /// `tcp`, `ssl`, `ws` or `wss`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its name in the configuration.
    pub name: String,
    /// Its address on the first node.
    pub bind: String,
    /// Always true: listeners that are off are not listed.
    pub enable: bool,
    /// Nodes that have it.
    pub number: usize,
    /// Sums of all nodes.
    pub status: ListenerStatus,
    /// Each node.
    pub node_status: Vec<NodeListener>,
}

/// A listener on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeListener {
    /// The node.
    pub node: String,
    /// Its address.
    pub bind: String,
    /// Its connections.
    pub status: ListenerStatus,
    /// The rates and bursts that are set, by their keys in the configuration.
    pub limits: BTreeMap<String, String>,
    /// Certificates in its revocation lists; absent if it checks none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_certificates: Option<usize>,
}

/// The connections of a listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListenerStatus {
    /// Always true: a node does not start without its listeners.
    pub running: bool,
    /// Open now.
    pub current_connections: u64,
    /// A number, or `infinity`.
    pub max_connections: serde_json::Value,
}
