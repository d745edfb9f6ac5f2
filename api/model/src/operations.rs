//! Alarms, audit, metrics, health.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Which alarms.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AlarmsQuery {
    /// True: those that stand; false: those that ended. Default: true.
    pub activated: Option<bool>,
}

/// An alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlarmView {
    /// Who raised it; empty = the cluster.
    pub node: String,
    /// Such as `cluster_link:eu-west`.
    pub name: String,
    /// For people.
    pub message: String,
    /// For programs.
    pub details: serde_json::Value,
    /// Milliseconds that it stands or stood.
    pub duration: u64,
    /// RFC 3339.
    pub activate_at: String,
    /// RFC 3339, or `infinity`.
    pub deactivate_at: String,
}

/// Which audit records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AuditQuery {
    /// Only records of this caller.
    pub source: Option<String>,
    /// Only this node's records.
    pub node: Option<String>,
    /// Newest so many, 1 to 1,000. Default: 100.
    pub limit: Option<usize>,
}

/// One change that somebody made or tried to make.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// RFC 3339.
    pub created_at: String,
    /// The node that was asked.
    pub node: String,
    /// User or API key; empty when the caller was not known.
    pub source: String,
    /// `rest_api` or `cli`.
    pub from: String,
    /// Address of the caller.
    pub source_ip: String,
    /// HTTP method.
    pub http_method: String,
    /// Path.
    pub operation: String,
    /// Redacted body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<serde_json::Value>,
    /// HTTP status.
    pub http_status_code: u16,
    /// `success` or `failure`.
    pub operation_result: String,
    /// Milliseconds.
    pub duration_ms: u64,
}

/// Sums or nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AggregateQuery {
    /// True: one object for the cluster; false: one per node. Default: false.
    pub aggregate: Option<bool>,
}

/// Numbers of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeNumbers {
    /// Node; absent in the sum of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// False: it did not answer, and its numbers are missing.
    pub reachable: bool,
    /// By name.
    #[serde(flatten)]
    pub numbers: BTreeMap<String, i64>,
}

/// What a build can do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Features {
    /// Names.
    pub features: Vec<String>,
}

/// Whether the node serves, part by part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Readiness {
    /// All of the checks.
    pub ready: bool,
    /// By name.
    pub checks: BTreeMap<String, String>,
}

/// Plain or detailed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ReadyQuery {
    /// Present: the checks one by one, as JSON.
    pub verbose: Option<String>,
}

/// The node and the cluster in short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// This node.
    pub node: String,
    /// `cluster.name`.
    pub cluster: String,
    /// Whether a majority is reachable.
    pub quorum: bool,
    /// How many more failures the cluster survives.
    pub failures_tolerated: usize,
    /// Raft index applied here.
    pub applied: u64,
    /// Release of the program.
    pub version: String,
    /// Commit that the program was built from, or `unknown`.
    #[serde(default)]
    pub commit: String,
}

/// The cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterInfo {
    /// `cluster.name`.
    pub name: String,
    /// Words for people; empty unless somebody has set them.
    pub description: String,
    /// All members.
    pub nodes: Vec<String>,
    /// The node that answers.
    #[serde(rename = "self")]
    pub this: String,
    /// Who leads.
    pub leader: Option<String>,
    /// Raft term.
    pub term: u64,
    /// Raft index applied here.
    pub applied: u64,
    /// Whether a majority is reachable.
    pub quorum: bool,
    /// How many more failures the cluster survives.
    pub failures_tolerated: usize,
    /// Whether all members vote that are to. After nodes have joined or left this takes a moment, in
    /// which the cluster survives fewer failures: wait for it before you stop a node.
    pub settled: bool,
    /// For `server` of a link that leads to this cluster.
    #[serde(default)]
    pub mqtt_addresses: MqttAddresses,
}

/// `HOST:PORT` of one MQTT listener of each member. A listener on all interfaces has the host of the
/// node's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MqttAddresses {
    /// Without TLS.
    pub tcp: Vec<String>,
    /// With TLS.
    pub tls: Vec<String>,
}

/// What can be changed of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeCluster {
    /// Words for people, up to 1,024 bytes. Left out: as before.
    pub description: Option<String>,
    /// Must be the name of the cluster, if it is there: links of others go by it, it is fixed.
    pub name: Option<String>,
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeInfo {
    /// `NAME@HOST`.
    pub node: String,
    /// Raft's number.
    pub id: u64,
    /// `running` or `stopped`.
    pub node_status: String,
    /// `leader`, `follower`, `learner` or `unknown`.
    pub role: String,
    /// Cluster port.
    pub cluster_addr: String,
    /// REST.
    pub api_addr: String,
    /// Release of its program.
    pub version: String,
    /// Commit that its program was built from. Absent if it did not answer, or is older than 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Raft term it knows of. These and the following are its own words: absent when it did not
    /// answer within 5 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Raft index it has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// MQTT clients that are connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    /// Resident memory in bytes (Linux).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_used: Option<u64>,
    /// Milliseconds since its broker started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime: Option<u64>,
    /// Milliseconds that its clock is ahead of the clock of the node that answers; negative behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset_ms: Option<i64>,
    /// Milliseconds that the clock by which its sessions, wills and retained messages end is ahead of its
    /// wall clock; negative behind. Not 0 after somebody has set that one; it is made up for slowly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry_clock_offset_ms: Option<i64>,
}

/// POST `/cluster/join_token`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// Seconds that it is good for, at most ten years; 0 = never expires. Default: 86,400.
    pub expires_in: Option<u64>,
}

/// What a node needs to join, beside the address of a member.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenAnswer {
    /// For `spanmq start --join-token`. Whoever has it may become a member.
    pub token: String,
    /// Names it, for revoking.
    #[serde(default)]
    pub id: String,
    /// Cluster port of the answering node, for `--join`.
    pub seed: String,
    /// RFC 3339, or `infinity`.
    pub expires_at: String,
}

/// A join token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenInfo {
    /// Names it.
    pub id: String,
    /// RFC 3339, or `infinity`.
    pub expires_at: String,
}

/// POST `/cluster/secret`.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceSecret {
    /// What `spanmq cluster secret` has printed. Default: a new one.
    #[schema(value_type = Option<String>)]
    pub secret: Option<crate::Secret>,
}

/// The replacement of the cluster secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecretState {
    /// Whether one is under way. The old secret is valid until it ends.
    pub replacing: bool,
    /// Members that have not taken its present step.
    pub waiting_for: Vec<String>,
    /// The new secret; only in the answer that begins the replacement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// POST `/cluster/transfer_leader`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeaderRequest {
    /// The new leader. Default: the voter whose log is furthest.
    pub node: Option<String>,
}

/// POST `/cluster/init`, on a node that belongs to no cluster yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InitCluster {
    /// Also when a node of `--join` does not answer: it may belong to a cluster already. Default:
    /// no.
    #[serde(default)]
    pub alone: bool,
}

/// What became of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InitClusterAnswer {
    /// `cluster.name`.
    pub cluster: String,
    /// False: the node belonged to this cluster already, and nothing was done.
    pub founded: bool,
}

/// POST `/cluster/join`, on a node that belongs to no cluster yet.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// `host:port` of the cluster ports of members.
    pub seeds: Vec<String>,
    /// From POST `/cluster/join_token` on a member; not needed with certificates of your own.
    pub token: Option<String>,
    /// Seconds to try. Default: 60.
    pub timeout: Option<u64>,
}

/// POST `/nodes/{name}/drain`: before maintenance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainNode {
    /// Addresses for clients of MQTT 5.0 (Server Reference), `host:port` with a space between them.
    /// Default: none; clients then go by their own list or the load balancer.
    pub redirect_to: Option<String>,
    /// Connections closed per second, so that the others are not overrun. Default: 1,000.
    pub per_second: Option<u32>,
    /// Seconds in which `/readyz` fails and clients are still served, so that load balancers notice first.
    /// Default: four periods of the regular checks of `/readyz`, from 8 to 40; without such checks, 0.
    pub wait_health_check: Option<u16>,
}

/// How far a node that is drained has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainState {
    /// Whether a drain has begun.
    pub draining: bool,
    /// Whether it still serves clients, until load balancers have noticed.
    #[serde(default)]
    pub waiting: bool,
    /// Clients that are still connected.
    pub connections: u64,
    /// Persistent sessions that wait here for their clients; they follow when these connect to
    /// another node, as long as this one runs.
    pub sessions: u64,
    /// Whether it leads others.
    pub leader: bool,
    /// Homes that it still serves, or that would have too few copies without it.
    #[serde(default)]
    pub homes: u64,
}
