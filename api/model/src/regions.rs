//! REST types for devices that change region.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The `region` settings of a cluster link. Both halves need the same ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RegionSettings {
    /// Client ID prefixes of the clients that have only one connection in both clusters. An empty
    /// prefix selects all clients, and an empty list none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients: Option<Vec<String>>,
    /// Name of the cluster whose MQTT users, access rules and bans the other copies. An empty text
    /// means none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logins_from: Option<String>,
}

/// The state of a link's `region` settings, as the cluster's leader or its stand-in sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RegionStatus {
    /// `connecting`, `active`, `mismatch`, `unsupported` or `interrupted`. A warning of the link
    /// explains the last three.
    pub state: String,
    /// How long the oldest change of a connection or login has waited for the other region. If none
    /// waits, how long the last one took.
    pub lag_ms: u64,
    /// Number of changes that wait for the other region.
    pub pending: u64,
    /// Number of changes that did not fit into a queue. A later scan sends them.
    pub overflows: u64,
    /// Present if this cluster copies the logins of the link's remote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logins: Option<CopiedLogins>,
}

/// The MQTT users, access rules and bans that this cluster has copied from another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CopiedLogins {
    /// Number of copies.
    pub copies: u64,
    /// Time since the last complete comparison with the source. Null before the first.
    pub compared_ago_ms: Option<u64>,
    /// Number of local records that hide one of the source.
    pub conflicts: u64,
    /// The first of those records, such as `user ann`.
    pub conflict_names: Vec<String>,
}

/// A client's later connection to another region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Departed {
    /// Name of the cluster that the client has connected to.
    pub region: String,
    /// Approximate time of that connection, in RFC 3339.
    pub at: String,
}
