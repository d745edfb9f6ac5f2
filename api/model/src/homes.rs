//! REST types that show which nodes serve persistent sessions and which nodes keep copies of them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The homes of a cluster. A home is a set of sessions that move together.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HomesInfo {
    /// The target number of copies of each home.
    pub copies: usize,
    /// Whether homes move to even out the load: false if any node sets `session.balance = false`.
    #[serde(default)]
    pub balance: bool,
    /// All homes, sorted by name.
    pub homes: Vec<HomeInfo>,
    /// The load of each member, sorted by name.
    #[serde(default)]
    pub nodes: Vec<NodeLoad>,
}

/// The homes that one member serves and mirrors.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeLoad {
    /// The member's name.
    pub node: String,
    /// The number of homes that it is the primary of.
    pub homes: usize,
    /// The number of persistent sessions in those homes.
    pub sessions: u64,
    /// The number of other homes of which it has a copy in sync.
    pub mirrors: usize,
}

/// The state of one home.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HomeInfo {
    /// The node that opened the home. A node may have opened several.
    pub home: String,
    /// The home's own name: that of the node for its first home, and then `NODE/2`, `NODE/3`, ….
    #[serde(default)]
    pub name: String,
    /// The number of its persistent sessions.
    #[serde(default)]
    pub sessions: u64,
    /// The node that the home is moving to. The `progress` of its copy is that of the move.
    #[serde(default)]
    pub moving_to: Option<String>,
    /// The home's primary: the node that serves it, or served it last.
    pub server: String,
    /// The health of the home.
    pub state: HomeState,
    /// What is wrong with the home, and how to fix it.
    pub advice: Option<String>,
    /// The home's existing and planned copies, including the primary's.
    pub copies: Vec<HomeCopy>,
}

/// The health of a home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HomeState {
    /// The home is served and has all its copies.
    Ok,
    /// A copy is catching up, or the home is about to move.
    Copying,
    /// The home is served, but has fewer copies than the target.
    Degraded,
    /// No node serves the home.
    Unavailable,
}

/// One copy of a home.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HomeCopy {
    /// The node that stores the copy.
    pub node: String,
    /// The `node.zone` setting of the node that stores the copy.
    pub zone: Option<String>,
    /// Whether the copy contains all acknowledged data.
    pub in_sync: bool,
    /// The fraction of the journal that the copy contains, from 0 to 1.
    pub progress: f64,
    /// Why the copy lags behind, if there is a problem.
    pub problem: Option<String>,
}
