//! REST types for traces.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A trace to start. Give at least one of `clientid`, `topic` and `ip`; all that are given must match.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTrace {
    /// The client ID of a publisher or subscriber.
    pub clientid: Option<String>,
    /// A topic filter.
    pub topic: Option<String>,
    /// The IP address of a publisher or subscriber.
    pub ip: Option<String>,
    /// Seconds until the trace ends, at most 3,600. Default: 300.
    pub duration_s: Option<u64>,
    /// Whether to keep the first 1,024 bytes of each payload in this cluster. Default: false.
    #[serde(default)]
    pub payloads: bool,
    /// Up to 16 links and sites in which the trace continues. Default: all that it concerns.
    pub remotes: Option<Vec<String>>,
}

/// A trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct TraceView {
    /// Identifies the trace.
    pub id: String,
    /// The traced client ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clientid: Option<String>,
    /// The traced topic filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The traced IP address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip: Option<String>,
    /// Whether payloads are kept.
    pub payloads: bool,
    /// The start, in RFC 3339.
    pub started_at: String,
    /// The end, in RFC 3339. The events can be read for ten more minutes.
    pub ends_at: String,
    /// Whether it still records.
    pub running: bool,
    /// The user or API key that started it, or else the link or site that it came from.
    pub started_by: String,
    /// Whether a remote started it.
    pub from_remote: bool,
}

/// A trace, and its events after the cursor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct TraceEvents {
    /// The trace.
    pub trace: TraceView,
    /// The events by time, at most 1,000 from each node.
    pub data: Vec<TraceEvent>,
    /// The cursor for the events after these.
    pub cursor: String,
    /// Whether further events are already waiting.
    pub more: bool,
    /// How many events were not kept since the start, because the trace had reached a limit.
    pub dropped: u64,
    /// The links and sites in which the trace is to continue.
    pub remotes: Vec<TraceRemote>,
    /// How many more it concerns. Name those that matter in `remotes`.
    pub remotes_omitted: usize,
    /// The nodes that did not answer, or are too old to trace.
    pub unreachable: Vec<String>,
    /// The nodes that have started after the trace did. Their earlier events are lost.
    pub restarted: Vec<String>,
}

/// Whether a trace continues in a link's remote or in a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct TraceRemote {
    /// The name of the link or site.
    pub name: String,
    /// `tracing`, `not_allowed`, `unsupported`, `unreachable` or `pending`.
    pub status: String,
    /// The status in words.
    pub text: String,
}

/// One step of a client or message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, ToSchema)]
pub struct TraceEvent {
    /// The time by the clock of its node, in RFC 3339 with microseconds.
    pub time: String,
    /// This cluster's name, or that of the link or site where it happened.
    pub cluster: String,
    /// The node where it happened.
    pub node: String,
    /// The kind of step, such as `received`, `queued` or `dropped`.
    pub event: String,
    /// A code for the cause, such as `queue_full`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What the event and its cause leave out, such as the rule that denied a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// All of it in words.
    pub text: String,
    /// The ID of the message, which is the same in all clusters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// The message's topic in that cluster, or the filter of a subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The publisher or subscriber that the step concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clientid: Option<String>,
    /// The link or site that the step concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// Whether the message has left for a remote in which the trace does not continue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub ends_trace: bool,
    /// The published QoS. Like the following fields, it is in a node's first event of a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub qos: Option<u8>,
    /// The published retain flag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retain: Option<bool>,
    /// The size of the whole payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_bytes: Option<usize>,
    /// The start of the payload, if the trace keeps payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// `plain`, or `base64` if the payload is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_encoding: Option<String>,
}

/// Query parameters for reading a trace.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct TraceQuery {
    /// The `cursor` of the previous response. Default: from the start.
    pub cursor: Option<String>,
}
