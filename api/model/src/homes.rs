//! REST types that show which nodes serve persistent sessions and which nodes keep copies of them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The homes of a cluster. A home holds the sessions that began on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HomesInfo {
    /// The target number of copies of each home.
    pub copies: usize,
    /// All homes, sorted by name.
    pub homes: Vec<HomeInfo>,
}

/// The state of one home: the sessions that began on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HomeInfo {
    /// The node on which the home's sessions began.
    pub home: String,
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
    /// A copy is catching up, or the home is about to move back to its original node.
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
