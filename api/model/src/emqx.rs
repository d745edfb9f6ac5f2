//! Shapes of the routes that exist for scripts written for EMQX.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Which routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct TopicsQuery {
    /// Only this filter.
    pub topic: Option<String>,
    /// Only routes to this node.
    pub node: Option<String>,
}

/// A filter, and one node with subscribers to it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct TopicRoute {
    /// The filter with its `$share/…`.
    pub topic: String,
    /// The node.
    pub node: String,
}

/// Which retained messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainedTopicQuery {
    /// Only topics that this filter matches. Default: `#`.
    pub topic: Option<String>,
}

/// POST `/clients/{clientid}/subscribe`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSubscription {
    /// The filter, as the client would write it.
    pub topic: String,
    /// Highest QoS. Default: 0.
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

/// POST `/clients/{clientid}/unsubscribe`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndedSubscription {
    /// The filter, as the client would write it.
    pub topic: String,
}

/// The figures of the cluster now. Rates are per second, measured for one second during the call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MonitorCurrent {
    /// Sessions, with those whose client is away.
    pub connections: i64,
    /// Connected clients.
    pub live_connections: i64,
    /// Subscriptions.
    pub subscriptions: i64,
    /// Topic filters with subscribers.
    pub topics: i64,
    /// Retained messages.
    pub retained_msg_count: i64,
    /// Messages from clients.
    pub received_msg_rate: i64,
    /// Messages to clients.
    pub sent_msg_rate: i64,
    /// Messages that were dropped or, as EMQX counts it, had no subscriber.
    pub dropped_msg_rate: i64,
    /// Nodes that did not answer: their share is missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}
