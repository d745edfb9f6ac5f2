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

/// Query parameters of GET `/status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct StatusQuery {
    /// Without credentials: `json` gives `broker_status` and `app_status` instead of text.
    pub format: Option<String>,
}

/// An entry of the authentication chain, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuthenticatorInfo {
    /// `password_based:built_in_database`, `password_based:http` or `jwt`.
    pub id: String,
    /// `password_based` or `jwt`.
    pub mechanism: String,
    /// For passwords: `built_in_database` or `http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// Whether the entry is in force.
    pub enable: bool,
    /// `username` or `clientid`.
    pub user_id_type: String,
    /// Built-in database: how imported hashes were made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "section")]
    pub password_hash_algorithm: Option<PasswordHashInfo>,
    /// HTTP: the scheme, host and port of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The parts of a request that had no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A password hash algorithm. Further parameters in a request are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PasswordHashInfo {
    /// Name of the algorithm, such as `sha256`.
    pub name: String,
    /// For a plain digest: `prefix`, `suffix` or `disable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt_position: Option<String>,
}

/// The built-in authenticator, as a setup script asks for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WantedAuthenticator {
    /// `password_based`.
    pub mechanism: String,
    /// `built_in_database`.
    pub backend: String,
    /// Must not be false.
    pub enable: Option<bool>,
    /// Must be `username`.
    pub user_id_type: Option<String>,
    /// Another algorithm than the configured one gets a warning.
    #[serde(default, deserialize_with = "section")]
    pub password_hash_algorithm: Option<PasswordHashInfo>,
    /// Ignored.
    pub id: Option<String>,
}

/// The rule sources of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleSources {
    /// The sources in the order in which they are checked.
    pub sources: Vec<RuleSourceInfo>,
}

/// A source of access rules, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleSourceInfo {
    /// `built_in_database`, `file` or `http`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the source is in force.
    pub enable: bool,
    /// Built-in database: the maximum number of rules in a set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(format = Int64, maximum = 4_294_967_295_u32)]
    pub max_rules: Option<u32>,
    /// File: its path, or `cluster` for the cluster's rules. `/authorization/rules` has the text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// HTTP: the scheme, host and port of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// The source `built_in_database`, as a setup script asks for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WantedRuleSource {
    /// `built_in_database`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether it should be in force. Default: true.
    pub enable: Option<bool>,
    /// Ignored; the configured limit applies.
    #[schema(format = Int64, maximum = 4_294_967_295_u32)]
    pub max_rules: Option<u32>,
}

/// The settings under `authorization`. A request may leave fields out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthorizationSettings {
    /// The decision when no rule matches: `allow` or `deny`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_match: Option<String>,
    /// The response to a denied publish: `ignore` or `disconnect`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deny_action: Option<String>,
    /// The cache of HTTP decisions per connection. A request's is ignored without an HTTP source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "section")]
    pub cache: Option<AuthorizationCache>,
}

/// The settings under `authorization.cache`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthorizationCache {
    /// Whether decisions are cached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enable: Option<bool>,
    /// Maximum number of decisions per connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(format = Int64, maximum = 4_294_967_295_u32)]
    pub max_size: Option<u32>,
    /// How long a decision is reused, such as `1m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// Topic filters whose decisions are never cached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excludes: Option<Vec<String>>,
}

/// Reads a nested object. A derived implementation would also take a list, as its fields in order.
fn section<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: serde::de::DeserializeOwned,
{
    let fields = Option::<serde_json::Map<String, serde_json::Value>>::deserialize(deserializer)?;
    let parsed = fields.map(|fields| serde_json::from_value(fields.into()));
    parsed.transpose().map_err(serde::de::Error::custom)
}
