//! REST types for links. The link configuration itself is defined in `spanmq-link-protocol`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Query parameters of a link request: whether to use EMQX's status values, and whether the node
/// may respond from its local state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LinkOptions {
    /// `emqx` selects EMQX's status values on `/cluster/links` and `/cluster/links/{name}`.
    /// Default: the setting `api.links_style`.
    pub style: Option<String>,
    /// `local` reads this node's state without first checking with the leader.
    pub consistency: Option<String>,
}

/// Further query parameters for an update of a link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LinkUpdateOptions {
    /// `all` reports every invalid field, as a JSON array if there are several. By default only the
    /// first is reported, as in EMQX.
    pub errors: Option<String>,
}

/// Query parameters for the list of links: whether to use EMQX's status values, whether the node
/// may respond from its local state, and the level of detail.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LinkListOptions {
    /// `emqx` selects EMQX's status values on `/cluster/links` and `/cluster/links/{name}`.
    /// Default: the setting `api.links_style`.
    pub style: Option<String>,
    /// `local` reads this node's state without first checking with the leader.
    pub consistency: Option<String>,
    /// Returns a summary of each link, without most settings and without per-node advice.
    pub short: Option<bool>,
}

/// Request body for creating or updating a link. Read-only fields of a response may be sent back;
/// they are ignored.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct LinkBody {
    /// The remote cluster's name. In an update, the name in the path takes precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether the link is enabled. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enable: Option<bool>,
    /// Address of the remote as `host:port`, or several separated by commas. With `protocol =
    /// http`, a URL. Responses show `******` for the values of its query; sending that back keeps
    /// them, if the scheme, host and port are the same.
    pub server: String,
    /// Prefix of the link's client IDs. Default: this cluster's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clientid: Option<String>,
    /// User name for logging in at the remote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// Password for logging in at the remote, or `file://PATH`. Responses show `******`; sending
    /// that value back keeps the stored password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Topic filters that this cluster wants to receive from the remote. Required, except for
    /// `http` and `kafka` links.
    #[serde(default)]
    pub topics: Vec<String>,
    /// `link` (default), `mqtt` to connect to any broker as an ordinary client, `http` or `kafka`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// Topic filters whose messages are sent to the remote. A cluster link sends those of them that
    /// the remote asks for, and needs `inbound`; without `send`, it sends all that the remote asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub send: Option<Vec<String>>,
    /// Settings for `protocol = mqtt`: `version`, `bridge`, `retain`, `keepalive`,
    /// `session_expiry`, `max_subscriptions`, `websocket_path`, `on_demand`, `follow_hub`,
    /// `ceiling`, `state_topic`. An update without `ceiling` keeps the stored one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mqtt: Option<serde_json::Value>,
    /// Settings for `protocol = http`: `method`, `headers`, `body`, `payload_encoding`,
    /// `batch_size`, `batch_format`, `hmac_secret`, `timeout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<serde_json::Value>,
    /// Settings for `protocol = kafka`: `topic`, `key`, `value`, `payload_encoding`, `acks`,
    /// `compression`, `sasl`, `max_record_bytes`, `timeout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<serde_json::Value>,
    /// The topic on which an HTTP or Kafka link publishes messages that it cannot deliver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<String>,
    /// Prefix of the link's topics in this cluster. It ends with `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_prefix: Option<String>,
    /// Prefix of the link's topics at the remote. It ends with `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_prefix: Option<String>,
    /// `follow` (default) fetches a SpanMQ remote's retained messages for each new subscriber, `sync` keeps
    /// copies of all, and `off` of none. An update that omits it leaves `off` as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained: Option<String>,
    /// Whether messages received over this link may be forwarded over other links. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transit: Option<bool>,
    /// Whether the remote's administrators may continue a trace in this cluster. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_trace: Option<bool>,
    /// Lets devices change between this cluster and the remote. Only for cluster links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<crate::RegionSettings>,
    /// Whether the link compresses its traffic: `auto` (default), `always` or `off`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<String>,
    /// Traffic classes, each with `name`, `topics`, `priority`, `max_age`, `buffer_share`,
    /// `latest`, `live_first` and `exempt`. A message belongs to the first class that matches its
    /// topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub classes: Option<Vec<serde_json::Value>>,
    /// Traffic limits for all nodes together: `rate` such as `50KB/s`, `volume` such as
    /// `500MB/month`, and `reset_day`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cap: Option<serde_json::Value>,
    /// Connections per node. Default: 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool_size: Option<u32>,
    /// How long to wait for a PUBACK on a stalled connection before reconnecting, such as `60s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_interval: Option<String>,
    /// Maximum number of unacknowledged messages per connection. Default: 32.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_inflight: Option<u32>,
    /// TLS settings. Without `enable`, a certificate file, `mqtts://` or port 8883 turns TLS on for a
    /// new link, and a link that keeps its server stays as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssl: Option<serde_json::Value>,
    /// Buffer and health check settings, under EMQX's names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource_opts: Option<serde_json::Value>,
    /// Buffer settings that are specific to SpanMQ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buffer: Option<serde_json::Value>,
    /// Restricts which incoming MQTT connections are accepted as coming from this link's remote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inbound: Option<serde_json::Value>,
}

/// A link's configuration and current state.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LinkView {
    /// All configuration fields, defaults filled in, secrets as `******`.
    #[serde(flatten)]
    pub config: LinkBody,
    /// Raft index of the last change. It is also the link's ETag.
    pub revision: u64,
    /// Whether the link is paused. A paused link buffers messages without sending them.
    pub paused: bool,
    /// Counts changes to the link; EMQX has the same hidden configuration field. The link protocol
    /// uses it as the incarnation when announcing the routes of persistent sessions.
    pub ps_actor_incarnation: u64,
    /// `running`, `stalled`, `connecting`, `disconnected` or `stopped`; in EMQX's dialect
    /// `connected`, `connecting` or `disconnected`. `inconsistent` if the nodes differ or one does
    /// not respond.
    pub status: String,
    /// The link's status on each node.
    pub node_status: Vec<serde_json::Value>,
    /// State of the exchange of routes with the remote, such as `online` or `connecting`.
    pub replication_status: String,
    /// For a connected MQTT link: the node that holds the connection, and the features that the
    /// remote supports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<serde_json::Value>,
    /// With `retained = sync`: the running comparison of retained messages, or else the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_sync: Option<RetainedSyncView>,
    /// With `region`: its state. Absent while the link is disabled or no leader responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region_status: Option<crate::RegionStatus>,
    /// At a site: the filters that the hub asks for beyond `mqtt.ceiling`, until they are approved. A
    /// direction that needs no approval has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_edit: Option<SiteFilters>,
    /// Warnings about unsafe or questionable settings, and about problems that the nodes observe.
    pub warnings: Vec<LinkWarning>,
    /// Number of routes learnt from the remote. The link's metrics show the same number.
    pub routes: u64,
}

/// Progress of comparing a link's retained messages with the remote's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetainedSyncView {
    /// `comparing`, `complete` or `incomplete`. A warning says why it is incomplete.
    pub state: String,
    /// Number of topics whose retained message the remote has sent.
    pub received: u64,
    /// Number of retained messages that were stored or deleted locally, or sent to the remote.
    pub repaired: u64,
}

/// A warning about a link's configuration or operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkWarning {
    /// Machine-readable code.
    pub code: String,
    /// Human-readable description.
    pub message: String,
    /// How to fix the problem, unless the message already says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

/// Metrics of a link.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LinkMetricsView {
    /// Metrics for the whole cluster. In `buffer`, `memory_bytes` is the buffer's memory, and
    /// `limit_bytes` its effective size limit, both summed over the nodes. `full_in_s` estimates
    /// when the first node reaches its limit: 0 if it is full, and absent if no buffer grows.
    pub metrics: serde_json::Value,
    /// Metrics for each node.
    pub node_metrics: Vec<serde_json::Value>,
}

/// One state change of a link on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkEvent {
    /// The node on which the state changed.
    pub node: String,
    /// Time of the change, in RFC 3339.
    pub at: String,
    /// The part of the link that changed state: `replication` or `forwarding`.
    pub part: String,
    /// What changed state: for `replication`, the name of the actor that announces routes; for
    /// `forwarding`, the number of the connection.
    pub who: String,
    /// The state that this actor or connection has entered.
    pub state: String,
    /// Machine-readable code of the cause.
    pub reason: Option<String>,
    /// Human-readable description of the cause.
    pub message: Option<String>,
    /// How to fix the problem, based on the link's current configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

/// Query parameters that filter and paginate the routes of a link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LinkRoutesQuery {
    /// Page number, starting at 1. Default: 1.
    pub page: Option<usize>,
    /// Rows per page, 1 to 10,000. Default: 100.
    pub limit: Option<usize>,
    /// Only topic filters that contain this text.
    pub filter: Option<String>,
}

/// The routes of a link in both directions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkRoutes {
    /// Routes learnt from the remote: the filters that it wants to receive from this cluster.
    pub learnt: Vec<LearntRouteView>,
    /// Routes that this cluster's nodes announce: the filters that they want to receive from the
    /// remote.
    pub sent: Vec<SentRouteView>,
    /// The remote's actors that announce routes to this cluster.
    pub actors: Vec<RemoteActor>,
    /// The time, in RFC 3339, since which all of the remote's actors have been silent. Their routes
    /// are kept meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_since: Option<String>,
    /// Pagination details for both `learnt` and `sent`.
    pub meta: LinkRoutesMeta,
}

/// Pagination details for the learnt and sent routes of a link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkRoutesMeta {
    /// The number of this page, starting at 1.
    pub page: usize,
    /// Rows per page.
    pub limit: usize,
    /// Total number of learnt routes, ignoring the `filter` parameter.
    pub learnt_count: u64,
    /// Whether either list has another page.
    pub hasnext: bool,
}

/// One route learnt from the remote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LearntRouteView {
    /// The topic filter that the remote wants.
    pub topic: String,
    /// The route ID, which names the route's source at the remote.
    pub id: String,
    /// The remote's actors that announced the route.
    pub actors: Vec<String>,
    /// Whether only earlier incarnations of the remote's actors announced the route.
    pub stale: bool,
}

/// One route that this cluster announces to the remote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SentRouteView {
    /// The announced filter: the intersection of a local subscription with the link's `topics`.
    pub topic: String,
    /// The local subscription's filter, including any `$share/…` prefix.
    pub subscription: String,
    /// Nodes that announce the route.
    pub nodes: Vec<String>,
}

/// An actor of the remote that announces routes to this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemoteActor {
    /// Name of the actor.
    pub actor: String,
    /// Identifies the actor's current run.
    pub incarnation: u64,
    /// When the actor was last seen, in RFC 3339.
    pub last_seen: String,
    /// Number of routes announced by the actor's current incarnation.
    pub routes: u64,
    /// Number of routes from earlier incarnations that have not been announced again yet.
    pub stale_routes: u64,
}

/// Query parameters of GET `/cluster/links/explain`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ExplainQuery {
    /// Topic name.
    pub topic: String,
}

/// Explains how a message with a given topic would be routed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The topic.
    pub topic: String,
    /// Topic filters of this cluster's subscribers that match the topic.
    pub local: Vec<String>,
    /// The explanation for each link.
    pub links: Vec<LinkExplanation>,
    /// The explanation for each site of this hub whose prefix the topic has; at most 100, those that
    /// carry the topic first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<SiteExplanation>,
}

/// Explains whether a topic crosses between a hub and one of its sites.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SiteExplanation {
    /// Name of the site.
    pub name: String,
    /// Whether a message published at the hub is sent to the site.
    pub forwarded: bool,
    /// A human-readable reason for `forwarded`.
    pub because: String,
    /// Whether a message published at the site comes to the hub.
    pub incoming: Incoming,
}

/// Explains whether a topic comes to this cluster from a remote or a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Incoming {
    /// Whether this cluster asks for the topic, or lets the site send it.
    pub received: bool,
    /// A human-readable reason for `received`.
    pub because: String,
}

/// Explains whether one link forwards a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkExplanation {
    /// Name of the link.
    pub name: String,
    /// Whether a message published in this cluster is forwarded to the remote.
    pub forwarded: bool,
    /// The learnt filters, or the filters in `send`, that match the topic; at most 100.
    pub matching: Vec<String>,
    /// The filters in the link's `topics` that match. If there is one, the remote may send this
    /// topic to this cluster.
    pub wanted: Vec<String>,
    /// A human-readable reason why the message is or is not forwarded.
    pub because: String,
    /// The other direction. Absent for HTTP and Kafka links, which only send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incoming: Option<Incoming>,
    /// The configuration of the topic's traffic class, or the `default` class. Absent if the link
    /// has no traffic classes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<serde_json::Value>,
    /// Status of an enabled link that is not running, based on the nodes that respond: `stalled`,
    /// `connecting`, `waiting` (for the remote to create its side of the link), `disconnected` or
    /// `inconsistent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// The cause of `status`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<LinkWarning>,
}

/// The result of a test connection to a remote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProbeView {
    /// Whether every step succeeded.
    pub ok: bool,
    /// The last step that was attempted: `dns`, `tcp`, `tls`, `websocket`, `connack`, `suback` or
    /// `handshake`.
    pub reached: String,
    /// The attempted steps with their durations.
    pub steps: Vec<ProbeStep>,
    /// The limits that the remote announced in its CONNACK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connack: Option<serde_json::Value>,
    /// Machine-readable code of the failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What went wrong and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// What to do about the failure. `message` ends with the same text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// Warnings about unsafe or questionable settings.
    pub warnings: Vec<LinkWarning>,
}

/// One step of a test connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProbeStep {
    /// Name of the step, such as `dns` or `tcp`.
    pub step: String,
    /// Duration of the step in milliseconds.
    pub took_ms: u64,
    /// Whether the step succeeded.
    pub ok: bool,
}

/// Topic filters for each direction between a hub and a site, without the prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SiteFilters {
    /// Filters of the messages that the site receives.
    pub to_site: Vec<String>,
    /// Filters of the messages that the site sends.
    pub from_site: Vec<String>,
}
