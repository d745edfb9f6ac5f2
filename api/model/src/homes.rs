//! REST types that show which nodes serve persistent sessions and which nodes keep copies of them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The homes of a cluster. A home is a set of sessions that move together.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HomesInfo {
    /// The target number of copies of each home.
    pub copies: usize,
    /// Whether a change of membership starts balancing: false if any node sets
    /// `session.balance = false`.
    pub balance: bool,
    /// What balancing does now, or would do.
    pub balancing: BalancingInfo,
    /// All homes, sorted by name.
    pub homes: Vec<HomeInfo>,
    /// The load of each member, sorted by name.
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
    /// How often it has lost homes by failing. Half an hour of health resets the number.
    pub failures: u32,
    /// Set while it is on probation: the seconds of uninterrupted health after which it gets homes
    /// again.
    pub probation_s: Option<u64>,
}

/// Request body of POST `/cluster/rebalance`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceRequest {
    /// Return the plan, and move nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// A plan that evens out the persistent sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BalancingInfo {
    /// Whether the plan is running.
    pub state: BalancingState,
    /// The remaining moves of the running plan, or else those that a rebalance would make.
    pub moves: Vec<HomeMove>,
    /// What to do about an imbalance.
    pub advice: Option<String>,
}

/// The state of balancing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BalancingState {
    /// No move would make the load more even.
    #[default]
    Idle,
    /// The load is uneven, and stays so until a rebalance or a change of membership.
    Uneven,
    /// The membership has changed, and balancing starts after `session.balance_delay`.
    Waiting,
    /// A plan is running.
    Moving,
}

/// One move of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HomeMove {
    /// The name of the home.
    pub home: String,
    /// Its primary.
    pub from: String,
    /// Its next primary.
    pub to: String,
    /// The number of its persistent sessions.
    pub sessions: u64,
}

/// The state of one home.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HomeInfo {
    /// The node that opened the home. A node may have opened several.
    pub home: String,
    /// The home's own name: that of the node for its first home, and then `NODE/2`, `NODE/3`, ….
    pub name: String,
    /// The number of its persistent sessions.
    pub sessions: u64,
    /// The node that the home is moving to. The `progress` of its copy is that of the move.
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
