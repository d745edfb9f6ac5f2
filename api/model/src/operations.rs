//! REST types for alarms, audit records, metrics, health and cluster membership.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Query parameters that filter the list of alarms.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AlarmsQuery {
    /// True: active alarms. False: deactivated alarms. Default: true.
    pub activated: Option<bool>,
}

/// An alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlarmView {
    /// The node that raised the alarm. Empty for a cluster-wide alarm.
    pub node: String,
    /// Name of the alarm, such as `cluster_link:eu-west`.
    pub name: String,
    /// Human-readable description.
    pub message: String,
    /// Machine-readable details.
    pub details: serde_json::Value,
    /// How long the alarm has been or was active, in milliseconds.
    pub duration: u64,
    /// Activation time in RFC 3339.
    pub activate_at: String,
    /// Deactivation time in RFC 3339, or `infinity` while the alarm is active.
    pub deactivate_at: String,
}

/// Query parameters that filter the audit records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AuditQuery {
    /// Only records of this caller.
    pub source: Option<String>,
    /// True: only reads, which are those of payloads and downloads. False: only the other records.
    pub reads: Option<bool>,
    /// Only this node's records.
    pub node: Option<String>,
    /// Maximum number of records, newest first, 1 to 1,000. Default: 100.
    pub limit: Option<usize>,
}

/// The audit record of one successful or attempted change, or of a read of payloads.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// Time of the request, in RFC 3339.
    pub created_at: String,
    /// The node that received the request.
    pub node: String,
    /// Name of the user or API key. Empty if the caller was not authenticated.
    pub source: String,
    /// How the request was made: `rest_api` or `cli`.
    pub from: String,
    /// Address of the caller.
    pub source_ip: String,
    /// HTTP method.
    pub http_method: String,
    /// Request path.
    pub operation: String,
    /// The request body with secrets redacted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<serde_json::Value>,
    /// HTTP status.
    pub http_status_code: u16,
    /// `success` or `failure`.
    pub operation_result: String,
    /// Duration of the request in milliseconds.
    pub duration_ms: u64,
}

impl AuditEntry {
    /// Whether the request only read something: payloads, or a download.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self.http_method.as_str(), "GET" | "HEAD")
    }
}

/// Query parameter that selects cluster totals or per-node values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AggregateQuery {
    /// True: one object for the cluster; false: one per node. Default: false.
    pub aggregate: Option<bool>,
}

/// The counters or gauges of one node, or their sum over the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeNumbers {
    /// Name of the node. Absent in the cluster total.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// False if a node did not respond, so that its values are missing.
    pub reachable: bool,
    /// The values, by metric name.
    #[serde(flatten)]
    pub numbers: BTreeMap<String, i64>,
}

/// The features that this build supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Features {
    /// Feature names.
    pub features: Vec<String>,
}

/// The result of the node's readiness checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Readiness {
    /// Whether the node accepts new clients.
    pub ready: bool,
    /// The result of each check, by name: `ok` or a description of the problem.
    pub checks: BTreeMap<String, String>,
}

/// Query parameters of GET `/readyz`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ReadyQuery {
    /// If present, the response lists the result of each check as JSON.
    pub verbose: Option<String>,
}

/// A summary of the state of the node and the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// Name of the responding node.
    pub node: String,
    /// Name of the cluster (`cluster.name`).
    pub cluster: String,
    /// Whether a majority of the cluster is reachable.
    pub quorum: bool,
    /// `node_cut_off` if a majority may be running without this node, or `quorum_lost` if the node
    /// has no quorum and can rule that out. Present while it has the alarm of that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<String>,
    /// How many more node failures the cluster can tolerate.
    pub failures_tolerated: usize,
    /// The last Raft index that this node has applied.
    pub applied: u64,
    /// SpanMQ version of the node.
    pub version: String,
    /// Commit that the program was built from, or `unknown`.
    pub commit: String,
}

/// The cluster as the responding node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterInfo {
    /// Name of the cluster (`cluster.name`).
    pub name: String,
    /// Free-text description of the cluster. Empty by default.
    pub description: String,
    /// Changes with the description. A write can name it in `If-Match`.
    pub revision: u64,
    /// Names of all members.
    pub nodes: Vec<String>,
    /// Name of the responding node.
    #[serde(rename = "self")]
    pub this: String,
    /// Name of the Raft leader, if known.
    pub leader: Option<String>,
    /// Raft term.
    pub term: u64,
    /// The last Raft index that the responding node has applied.
    pub applied: u64,
    /// Whether a majority of the cluster is reachable.
    pub quorum: bool,
    /// How many more node failures the cluster can tolerate.
    pub failures_tolerated: usize,
    /// Whether all due promotions to Raft voter are complete. After a node joins or leaves, this is
    /// briefly false and the cluster tolerates fewer failures. Wait until it is true before you
    /// stop a node.
    pub settled: bool,
    /// Present while a member that was restored from an old data folder does not vote: which
    /// member, and what to do if no leader is elected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub election_advice: Option<String>,
    /// Whether links can be changed only in the configuration file (`cluster.links_source = file`).
    pub links_from_file: bool,
    /// Addresses that a remote can use as the `server` of a link to this cluster.
    pub mqtt_addresses: MqttAddresses,
}

/// The `HOST:PORT` of one MQTT listener of each member. For a listener that is bound to all
/// interfaces, the host is taken from the node's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MqttAddresses {
    /// Addresses of listeners without TLS.
    pub tcp: Vec<String>,
    /// Addresses of listeners with TLS.
    pub tls: Vec<String>,
}

/// Changes to the cluster's properties.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeCluster {
    /// Free-text description of up to 1,024 bytes. Unchanged if absent.
    pub description: Option<String>,
    /// If present, it must equal the cluster's name. The name cannot change, because links from
    /// other clusters refer to it.
    pub name: Option<String>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeInfo {
    /// Node name in the form `NAME@HOST`.
    pub node: String,
    /// The node's Raft ID.
    pub id: u64,
    /// `running` or `stopped`.
    pub node_status: String,
    /// `leader`, `follower`, `learner` or `unknown`.
    pub role: String,
    /// Address of the node's cluster port.
    pub cluster_addr: String,
    /// Address of the node's REST API.
    pub api_addr: String,
    /// SpanMQ version of the node.
    pub version: String,
    /// The commit that the node was built from. Absent if the node did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The node's current Raft term. The node itself reports this field and the following ones, so
    /// they are absent if it did not respond within 5 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// The last Raft index that the node has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// Number of connected MQTT clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    /// Resident memory in bytes (Linux).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_used: Option<u64>,
    /// Milliseconds since the node's broker started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime: Option<u64>,
    /// Milliseconds by which the node's clock is ahead of the responding node's clock; negative if
    /// it is behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset_ms: Option<i64>,
    /// Milliseconds by which the node's expiry clock, used for sessions, wills and retained
    /// messages, is ahead of its wall clock; negative if it is behind. It is non-zero after the
    /// wall clock was changed, and then slowly returns to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry_clock_offset_ms: Option<i64>,
}

/// Request body of POST `/cluster/join_token`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// Lifetime of the token in seconds, at most ten years. 0 means that it never expires. Default:
    /// 86,400.
    pub expires_in: Option<u64>,
}

/// A new join token, with the address of a member to join through.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenAnswer {
    /// The value for `spanmq start --join-token`. Anyone who has it can add a node to the cluster.
    pub token: String,
    /// The token's ID, used to revoke it.
    pub id: String,
    /// Address of the responding node's cluster port, for `--join`.
    pub seed: String,
    /// Expiry time in RFC 3339, or `infinity`.
    pub expires_at: String,
}

/// A join token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenInfo {
    /// The token's ID, used to revoke it.
    pub id: String,
    /// Expiry time in RFC 3339, or `infinity`.
    pub expires_at: String,
}

/// Request body of POST `/cluster/secret`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceSecret {
    /// A secret printed by `spanmq cluster secret`. Default: a newly generated one.
    #[schema(value_type = Option<String>)]
    pub secret: Option<crate::Secret>,
}

/// Progress of replacing the cluster secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecretState {
    /// Whether a replacement is in progress. The old secret stays valid until it completes.
    pub replacing: bool,
    /// Members that have not yet completed the current step of the replacement.
    pub waiting_for: Vec<String>,
    /// The new secret. Returned only by the request that starts the replacement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// Request body of POST `/cluster/transfer_leader`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeaderRequest {
    /// The new leader. Default: the voter with the most up-to-date log.
    pub node: Option<String>,
}

/// Request body of POST `/cluster/init`, for a node that does not belong to a cluster yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InitCluster {
    /// Creates the cluster even if a node in `--join` does not respond, although that node may
    /// already belong to a cluster. Default: false.
    #[serde(default)]
    pub alone: bool,
}

/// Response of POST `/cluster/init`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InitClusterAnswer {
    /// Name of the cluster (`cluster.name`).
    pub cluster: String,
    /// Whether a cluster was created. False if the node already belonged to this cluster.
    pub founded: bool,
}

/// Request body of POST `/cluster/join`, for a node that does not belong to a cluster yet.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// The cluster ports of existing members, each as `host:port`.
    pub seeds: Vec<String>,
    /// A token from POST `/cluster/join_token` on a member. Not needed if the cluster uses your own
    /// certificates.
    pub token: Option<String>,
    /// How many seconds to keep trying. Default: 60.
    pub timeout: Option<u64>,
}

/// Request body of POST `/nodes/{name}/drain`, which prepares a node for maintenance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainNode {
    /// Addresses sent to MQTT 5.0 clients as the Server Reference: `host:port`, separated by
    /// spaces. Default: none, so that clients use their own server list or the load balancer.
    pub redirect_to: Option<String>,
    /// Connections to close per second, so that the other nodes are not overloaded. Default: 1,000.
    pub per_second: Option<u32>,
    /// Seconds during which `/readyz` fails while clients are still served, so that load balancers
    /// notice the drain first. Default: four times the observed interval of regular `/readyz`
    /// checks, but from 8 to 40; 0 if there are no such checks.
    pub wait_health_check: Option<u16>,
}

/// Progress of draining a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainState {
    /// Whether a drain has begun.
    pub draining: bool,
    /// Whether the node still serves clients while it waits for load balancers to notice the drain.
    pub waiting: bool,
    /// Number of clients that are still connected.
    pub connections: u64,
    /// Number of persistent sessions of disconnected clients on this node. As long as this node
    /// runs, such a session can be resumed through another node.
    pub sessions: u64,
    /// Whether the node is the Raft leader of a cluster with other members.
    pub leader: bool,
    /// Number of homes that the node still serves, or that would have too few copies without it.
    pub homes: u64,
    /// Number of messages that wait for a link and have no copy on another node. Removing the node
    /// would lose them.
    pub link_messages: u64,
}
