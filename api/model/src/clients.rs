//! REST types for clients, subscriptions and routes.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Query parameters that filter and sort the list of clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ClientsQuery {
    /// Only this client ID. The parameter may be repeated.
    pub clientid: Option<String>,
    /// Only client IDs that contain this text.
    pub like_clientid: Option<String>,
    /// Only this user name. The parameter may be repeated.
    pub username: Option<String>,
    /// Only user names that contain this text.
    pub like_username: Option<String>,
    /// Only clients in this state: `connected` or `disconnected`.
    pub conn_state: Option<String>,
    /// Only clients that are connected from this address.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub ip_address: Option<String>,
    /// Only connected clients of this protocol version: 3, 4 or 5.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub proto_ver: Option<u8>,
    /// Only connected clients whose clean start flag has this value.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub clean_start: Option<bool>,
    /// Only clients that connected at or after this time, in RFC 3339 or milliseconds since 1970.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub gte_connected_at: Option<String>,
    /// Only clients that connected at or before this time, in RFC 3339 or milliseconds since 1970.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub lte_connected_at: Option<String>,
    /// True: only connections of cluster links; false: only other clients. Default: both.
    pub links: Option<bool>,
    /// Whether to list clients with a slow connection or a full queue first. Default: false.
    pub congested_first: Option<bool>,
    /// Lists the clients with the most `messages`, `bytes`, `drops` or `reconnects` first. The
    /// result is a single page.
    #[param(inline)]
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub sort: Option<ClientSort>,
    /// Only clients of this node.
    pub node: Option<String>,
}

/// The counter by which clients are ranked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientSort {
    /// Messages received and sent.
    Messages,
    /// Bytes received and sent.
    Bytes,
    /// Messages for the client that were dropped.
    Drops,
    /// Reconnects in the last five to ten minutes.
    Reconnects,
}

impl std::str::FromStr for ClientSort {
    type Err = serde::de::value::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::deserialize(serde::de::value::StrDeserializer::new(text))
    }
}

impl ClientSort {
    /// The value to rank `client` by. Clients with a higher score are listed first.
    #[must_use]
    pub fn score(self, client: &Client) -> u64 {
        match self {
            Self::Messages => client.recv_msg + client.send_msg,
            Self::Bytes => client.recv_oct + client.send_oct,
            Self::Drops => client.mqueue_dropped,
            Self::Reconnects => client.reconnects,
        }
    }
}

/// A connected client, or the session of a disconnected client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Client {
    /// Client ID.
    pub clientid: String,
    /// User name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// The node that holds the client's session.
    pub node: String,
    /// The node that relays the client's connection. Absent if the client is connected directly to
    /// the node that holds its session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// Whether the client is connected.
    pub connected: bool,
    /// The client's IP address. Present only while it is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_address: Option<String>,
    /// The client's port. Present only while it is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The listener that accepted the client. Present only while the client is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// Protocol version: 3, 4 (MQTT 3.1.1) or 5. Present only while the client is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proto_ver: Option<u8>,
    /// Connection time in RFC 3339. Present only while the client is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connected_at: Option<String>,
    /// The clean start flag of the client's CONNECT. Present only while the client is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_start: Option<bool>,
    /// Granted keep-alive in seconds.
    pub keepalive: u16,
    /// Session expiry interval in seconds. Absent if the session never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry_interval: Option<u32>,
    /// Number of subscriptions.
    pub subscriptions_cnt: usize,
    /// Number of messages queued in memory.
    pub mqueue_len: usize,
    /// Number of queued messages that were spilled to the session store.
    pub spilled_cnt: usize,
    /// Number of QoS 1 and 2 messages in flight to the client.
    pub inflight_cnt: usize,
    /// The in-flight window: the lower of `mqtt.max_inflight` and the client's Receive Maximum.
    /// Present only while the client is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inflight_max: Option<usize>,
    /// Present while queued messages wait for acknowledgements because the window is full. Names
    /// the limit: `max_inflight`, the client's `receive_maximum`, or `session_memory_bytes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inflight_limited_by: Option<String>,
    /// Messages received from the client on its current connection. Like the next three counters,
    /// it has no meaning while the client is disconnected.
    pub recv_msg: u64,
    /// Messages sent to the client on its current connection.
    pub send_msg: u64,
    /// Bytes received from the client on its current connection.
    pub recv_oct: u64,
    /// Bytes of the messages sent to the client on its current connection.
    pub send_oct: u64,
    /// Messages for the client that were dropped.
    pub mqueue_dropped: u64,
    /// How often the client reconnected to this node in the last five to ten minutes.
    pub reconnects: u64,
    /// The session's ownership epoch. A later owner of the client ID has a higher epoch.
    pub epoch: u64,
    /// Whether the client ID has the format that cluster links use.
    pub is_link: bool,
    /// `slow`: the client is connected but its backlog grows. `full`: its queue is full and drops
    /// messages. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion: Option<String>,
    /// Present if the client has left for another region, and has not returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub departed: Option<crate::Departed>,
    /// The client's most recent denied actions, newest first. Included only when a single client ID
    /// is requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub denied: Vec<DeniedAction>,
}

/// A publish or subscription that was denied since the client last connected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeniedAction {
    /// The denied action: `publish` or `subscribe`.
    pub action: String,
    /// The first 256 bytes of the topic or filter.
    pub topic: String,
    /// The rule or limit that denied the action.
    pub reason: String,
    /// How often the action was denied.
    pub count: u64,
    /// Time of the last denial, in RFC 3339.
    pub at: String,
}

/// Query parameters for kicking a client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct KickQuery {
    /// Whether to end the client's session too. Default: true.
    pub purge: Option<bool>,
}

/// Query parameters that filter the list of subscriptions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SubscriptionsQuery {
    /// Only subscriptions of this client.
    pub clientid: Option<String>,
    /// Only subscriptions with this filter, as the client sent it.
    pub topic: Option<String>,
    /// Only filters that match this topic name, or some topic of this filter.
    pub match_topic: Option<String>,
    /// Only subscriptions with this QoS.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub qos: Option<u8>,
    /// Only subscriptions of this shared group.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub share_group: Option<String>,
    /// True: only subscriptions of cluster links; false: only those of other clients. Default:
    /// both.
    pub links: Option<bool>,
    /// Only subscriptions of this node's clients.
    pub node: Option<String>,
}

/// One subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Subscription {
    /// Client ID of the subscriber.
    pub clientid: String,
    /// The node that holds the subscriber's session.
    pub node: String,
    /// The topic filter, including any `$share/…` prefix.
    pub topic: String,
    /// Maximum QoS.
    pub qos: u8,
    /// Option "no local", 0 or 1.
    pub nl: u8,
    /// Option "retain as published", 0 or 1.
    pub rap: u8,
    /// Subscription identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subid: Option<u32>,
    /// Present and true while the access rules deny the subscription. It gets no messages meanwhile.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
    /// Present and true for a subscription from a backup, whose messages wait until the client subscribes
    /// again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restored: bool,
}

/// Query parameters that filter the list of routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RoutesQuery {
    /// Only this filter.
    pub topic: Option<String>,
    /// Only filters that contain this text.
    pub like_topic: Option<String>,
    /// Only routes to this node.
    pub node: Option<String>,
}

/// A topic filter and the nodes of this cluster that have subscribers for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Route {
    /// Topic filter.
    pub topic: String,
    /// Nodes with non-shared subscriptions to the filter.
    pub nodes: Vec<String>,
    /// Shared subscription groups on the filter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<RouteGroup>,
}

/// A shared subscription group on a filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RouteGroup {
    /// Group name.
    pub group: String,
    /// Nodes that have members of the group.
    pub nodes: Vec<GroupMembers>,
}

/// The members of a shared subscription group on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupMembers {
    /// Name of the node.
    pub node: String,
    /// Number of group members on the node.
    pub members: u32,
}
