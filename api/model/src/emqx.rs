//! REST types of the endpoints that exist for compatibility with scripts written for EMQX.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Query parameters of GET `/topics`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct TopicsQuery {
    /// Only this filter.
    pub topic: Option<String>,
    /// Only routes to this node.
    pub node: Option<String>,
}

/// A topic filter and one node that has subscribers for it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct TopicRoute {
    /// The topic filter, including any `$share/…` prefix.
    pub topic: String,
    /// Name of the node.
    pub node: String,
}

/// Query parameters that filter the list of retained messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainedTopicQuery {
    /// Only topics that this filter matches. Default: `#`.
    pub topic: Option<String>,
}

/// Request body of POST `/clients/{clientid}/subscribe`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSubscription {
    /// The topic filter, as the client would send it in a SUBSCRIBE.
    pub topic: String,
    /// Maximum QoS. Default: 0.
    #[serde(default)]
    pub qos: u8,
    /// Option "no local", 0 or 1.
    #[serde(default)]
    pub nl: u8,
    /// Option "retain as published", 0 or 1.
    #[serde(default)]
    pub rap: u8,
    /// Option "retain handling", 0, 1 or 2.
    #[serde(default)]
    pub rh: u8,
}

/// Request body of POST `/clients/{clientid}/unsubscribe`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndedSubscription {
    /// The topic filter, as the client would send it in an UNSUBSCRIBE.
    pub topic: String,
}

/// Current statistics of the cluster. Rates are per second, measured for one second during the
/// request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MonitorCurrent {
    /// Number of sessions, including those of disconnected clients.
    pub connections: i64,
    /// Number of connected clients.
    pub live_connections: i64,
    /// Number of subscriptions.
    pub subscriptions: i64,
    /// Number of topic filters with subscribers.
    pub topics: i64,
    /// Number of retained messages.
    pub retained_msg_count: i64,
    /// Messages per second received from clients.
    pub received_msg_rate: i64,
    /// Messages per second sent to clients.
    pub sent_msg_rate: i64,
    /// Messages per second that were dropped. As in EMQX, this includes messages without a
    /// subscriber.
    pub dropped_msg_rate: i64,
    /// Nodes that did not respond and are missing from the totals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}
