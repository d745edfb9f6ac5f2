//! Clients, their subscriptions, and routes.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Which clients, and how many.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ClientsQuery {
    /// Only this client id; may be repeated.
    pub clientid: Option<String>,
    /// Only client ids that contain this.
    pub like_clientid: Option<String>,
    /// Only this user name; may be repeated.
    pub username: Option<String>,
    /// Only user names that contain this.
    pub like_username: Option<String>,
    /// `connected` or `disconnected`.
    pub conn_state: Option<String>,
    /// Only clients that are connected from this address.
    pub ip_address: Option<String>,
    /// Only connected clients of this protocol version: 3, 4 or 5.
    pub proto_ver: Option<u8>,
    /// Only connected clients that have, or have not, asked for a clean start.
    pub clean_start: Option<bool>,
    /// Only clients that have connected at this time or later, in RFC 3339 or milliseconds since 1970.
    pub gte_connected_at: Option<String>,
    /// Only those that have connected at this time or earlier.
    pub lte_connected_at: Option<String>,
    /// True: only connections of cluster links; false: only other clients. Default: both.
    pub links: Option<bool>,
    /// True: slow and full sessions come before the others. Default: false.
    pub congested_first: Option<bool>,
    /// The clients with the most `messages`, `bytes`, `drops` or `reconnects` come first, on one page.
    #[param(inline)]
    pub sort: Option<ClientSort>,
    /// Only clients of this node.
    pub node: Option<String>,
}

/// What clients are ranked by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientSort {
    /// Received and sent.
    Messages,
    /// Received and sent.
    Bytes,
    /// Messages for it that were dropped.
    Drops,
    /// In the last five to ten minutes.
    Reconnects,
}

impl ClientSort {
    /// The higher, the earlier in the list.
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

/// One client, or its waiting session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Client {
    /// Client id.
    pub clientid: String,
    /// User name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// The node that has it.
    pub node: String,
    /// The node that it is connected to, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// Whether it is connected.
    pub connected: bool,
    /// Address, while connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_address: Option<String>,
    /// Port, while connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Listener, while connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// 3, 4 (MQTT 3.1.1) or 5, while connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proto_ver: Option<u8>,
    /// RFC 3339, while connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connected_at: Option<String>,
    /// Whether it has asked for a clean start, while connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_start: Option<bool>,
    /// Granted keep-alive in seconds.
    pub keepalive: u16,
    /// Seconds that the session outlives its connection; absent = for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry_interval: Option<u32>,
    /// Subscriptions.
    pub subscriptions_cnt: usize,
    /// Messages waiting in memory.
    pub mqueue_len: usize,
    /// Messages waiting in the store.
    pub spilled_cnt: usize,
    /// QoS 1 and 2 messages on their way to it.
    pub inflight_cnt: usize,
    /// Messages from it, on its present connection.
    #[serde(default)]
    pub recv_msg: u64,
    /// Messages to it, on its present connection.
    #[serde(default)]
    pub send_msg: u64,
    /// Bytes from it, on its present connection.
    #[serde(default)]
    pub recv_oct: u64,
    /// Bytes of the messages to it, on its present connection.
    #[serde(default)]
    pub send_oct: u64,
    /// Messages for it that were dropped.
    #[serde(default)]
    pub mqueue_dropped: u64,
    /// Its connects to this node after the first one, in the last five to ten minutes.
    #[serde(default)]
    pub reconnects: u64,
    /// Number of the ownership of the client id.
    pub epoch: u64,
    /// Whether its client id has the form that cluster links use.
    #[serde(default)]
    pub is_link: bool,
    /// `slow`: connected, and messages pile up; `full`: its queue loses messages. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub congestion: Option<String>,
    /// Its last refused actions, newest first; only when one client id is asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub denied: Vec<DeniedAction>,
}

/// A publish or subscription that a client was refused since it last connected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeniedAction {
    /// `publish` or `subscribe`.
    pub action: String,
    /// The first 256 bytes of the topic or filter.
    pub topic: String,
    /// The rule or limit that refused it.
    pub reason: String,
    /// How often.
    pub count: u64,
    /// The last time, RFC 3339.
    pub at: String,
}

/// What a kick does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct KickQuery {
    /// Whether the session ends too. Default: true.
    pub purge: Option<bool>,
}

/// Which subscriptions, and how many.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SubscriptionsQuery {
    /// Only of this client.
    pub clientid: Option<String>,
    /// Only with this filter, as the client wrote it.
    pub topic: Option<String>,
    /// Only filters that match this topic name.
    pub match_topic: Option<String>,
    /// Only with this QoS.
    pub qos: Option<u8>,
    /// Only of this shared group.
    pub share_group: Option<String>,
    /// True: only connections of cluster links; false: only other clients. Default: both.
    pub links: Option<bool>,
    /// Only of clients of this node.
    pub node: Option<String>,
}

/// One subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Subscription {
    /// Whose.
    pub clientid: String,
    /// The node that has the client.
    pub node: String,
    /// The filter with its `$share/…`.
    pub topic: String,
    /// Highest QoS.
    pub qos: u8,
    /// Option "no local", 0 or 1.
    pub nl: u8,
    /// Option "retain as published", 0 or 1.
    pub rap: u8,
    /// Subscription identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subid: Option<u32>,
}

/// Which routes, and how many.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RoutesQuery {
    /// Only this filter.
    pub topic: Option<String>,
    /// Only filters with this text in them.
    pub like_topic: Option<String>,
    /// Only routes to this node.
    pub node: Option<String>,
}

/// Who in this cluster wants a filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Route {
    /// Topic filter.
    pub topic: String,
    /// Nodes with plain subscribers.
    pub nodes: Vec<String>,
    /// Shared groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<RouteGroup>,
}

/// A shared group on a filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RouteGroup {
    /// Group name.
    pub group: String,
    /// Nodes with members.
    pub nodes: Vec<GroupMembers>,
}

/// Members of a group on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupMembers {
    /// Node.
    pub node: String,
    /// How many.
    pub members: u32,
}
