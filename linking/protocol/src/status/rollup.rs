//! Aggregates the nodes' reports about one link into its cluster-wide status.

use crate::forward::ConnectionState;
use crate::mqtt::SessionReport;
use crate::reason::{AdviceContext, Reason, ReasonWord};
use crate::replication::Phase;
use crate::retained::SyncReport;
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

/// Selects the vocabulary for a link's status in a REST response: EMQX's or the user guide's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// EMQX's status values, which depend only on the state of the connections that forward
    /// messages.
    Emqx,
    /// The status values of the user guide. A link is `running` only if its forwarding connections
    /// are up, its routes are being replicated, and its buffer is not stalled.
    Guide,
}

/// The combined state of a link's forwarding connections on one node.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum PoolState {
    Connected,
    Connecting,
    Disconnected,
}

impl PoolState {
    /// Combines the states of a link's forwarding connections: connected if all are connected, and
    /// disconnected if any is down (R-5, W-35).
    pub fn of(connections: impl IntoIterator<Item = ConnectionState>) -> PoolState {
        let mut worst = None;
        for state in connections {
            let state = match state {
                ConnectionState::Connected => PoolState::Connected,
                ConnectionState::Connecting => PoolState::Connecting,
                ConnectionState::Disconnected | ConnectionState::Stopped => {
                    return PoolState::Disconnected;
                }
            };
            if worst != Some(PoolState::Connecting) {
                worst = Some(state);
            }
        }
        worst.unwrap_or(PoolState::Disconnected)
    }
}

/// The reason for a link's failure or warning, as it appears in a REST response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReasonReport {
    /// The machine-readable reason code.
    pub code: String,
    /// The human-readable message, followed by any detail.
    pub message: String,
    /// How to fix the problem; omitted if no action is needed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub advice: String,
}

impl ReasonReport {
    pub fn of(reason: &Reason, context: &AdviceContext<'_>) -> ReasonReport {
        ReasonReport {
            code: reason.word.as_str().to_owned(),
            message: reason.to_string(),
            advice: reason.advice(context),
        }
    }

    /// The reason shown for a node that did not respond.
    pub fn unreachable() -> ReasonReport {
        let word = ReasonWord::NodeUnreachable;
        ReasonReport {
            code: word.as_str().to_owned(),
            message: word.sentence().to_owned(),
            advice: String::new(),
        }
    }
}

/// One node's report on the state of one link; sent between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub pool: PoolState,
    /// The state of sending routes to the remote. If the node has several actors that send routes,
    /// this is the state of the least healthy one.
    pub replication: Phase,
    pub enabled: bool,
    /// Why sending routes to the remote last failed, or else why a forwarding connection last
    /// failed.
    pub reason: Option<ReasonReport>,
    /// When the current state began, in RFC 3339 format.
    pub since: Option<String>,
    /// Problems that do not necessarily stop the link from working.
    pub warnings: Vec<ReasonReport>,
    /// The session at the remote; set only by the node that runs the connection of an MQTT link.
    pub session: Option<SessionReport>,
    /// Progress of synchronising retained messages with the remote; set only by the node that
    /// compares the retained messages of both sides.
    pub retained_sync: Option<SyncReport>,
}

/// A node and its report, which is `None` if the node did not respond in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLinkState {
    pub node: String,
    pub report: Option<NodeReport>,
}

/// A link's status on one node: an element of `node_status` in the REST response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub node: String,
    pub status: String,
    pub replication_status: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ReasonReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

/// The cluster-wide status fields of a link in a REST response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    pub status: String,
    pub node_status: Vec<NodeStatus>,
    pub replication_status: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ReasonReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The warnings of all nodes, one per reason code.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ReasonReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<SessionReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_sync: Option<SyncReport>,
}

const INCONSISTENT: &str = "inconsistent";

impl NodeReport {
    fn is_stalled(&self) -> bool {
        self.reason.as_ref().is_some_and(|it| it.code == ReasonWord::BacklogStalled.as_str())
    }

    /// The link's `status` value on this node, in the given dialect.
    pub fn word(&self, dialect: Dialect) -> &'static str {
        let pool = self.pool.into();
        match dialect {
            Dialect::Emqx if !self.enabled => "disconnected",
            Dialect::Emqx => pool,
            Dialect::Guide if !self.enabled => "stopped",
            Dialect::Guide => match (self.pool, self.replication) {
                (PoolState::Connected, Phase::Online) if self.is_stalled() => "stalled",
                (PoolState::Connected, Phase::Online) => "running",
                (
                    PoolState::Connected,
                    Phase::Connecting | Phase::Handshaking | Phase::Bootstrapping,
                ) => "connecting",
                (PoolState::Connected, _) => "disconnected",
                _ => pool,
            },
        }
    }
}

/// Aggregates the nodes' reports, sorted by node name. Pass only running members.
pub fn roll_up(mut nodes: Vec<NodeLinkState>, dialect: Dialect) -> LinkStatus {
    nodes.sort_by(|a, b| a.node.cmp(&b.node));
    let mut warnings: Vec<ReasonReport> = Vec::new();
    for warning in nodes.iter().flat_map(|state| &state.report).flat_map(|r| &r.warnings) {
        if !warnings.iter().any(|known| known.code == warning.code) {
            warnings.push(warning.clone());
        }
    }
    let session = nodes.iter().find_map(|state| state.report.as_ref()?.session.clone());
    let retained_sync = nodes.iter().find_map(|state| state.report.as_ref()?.retained_sync);
    let rows: Vec<NodeStatus> = nodes.into_iter().map(|state| row(state, dialect)).collect();
    let with_reason = rows.iter().find(|row| row.reason.is_some());
    LinkStatus {
        status: common(&rows, |row| &row.status),
        replication_status: common(&rows, |row| &row.replication_status),
        reason: with_reason.and_then(|row| row.reason.clone()),
        since: with_reason.or(rows.first()).and_then(|row| row.since.clone()),
        node_status: rows,
        session,
        retained_sync,
        warnings,
    }
}

fn row(state: NodeLinkState, dialect: Dialect) -> NodeStatus {
    let NodeLinkState { node, report } = state;
    match report {
        Some(report) => NodeStatus {
            node,
            status: report.word(dialect).to_owned(),
            replication_status: report.replication.as_str().to_owned(),
            reason: report.reason,
            since: report.since,
        },
        None => {
            let reason = ReasonReport::unreachable();
            NodeStatus {
                node,
                status: INCONSISTENT.to_owned(),
                replication_status: INCONSISTENT.to_owned(),
                reason: Some(reason),
                since: None,
            }
        }
    }
}

/// Returns the status value that all nodes report, or `inconsistent` if they differ. A node that
/// did not respond always makes the result `inconsistent`, even if no node responded.
fn common(rows: &[NodeStatus], word: impl Fn(&NodeStatus) -> &String) -> String {
    match rows.first() {
        None => "disconnected".to_owned(),
        Some(first) if rows.iter().all(|row| word(row) == word(first)) => word(first).clone(),
        Some(_) => INCONSISTENT.to_owned(),
    }
}
