//! REST types for the messages that wait in a session's queue or in a link's buffer.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Whether and how payloads are shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PayloadFormat {
    /// No payloads.
    #[default]
    None,
    /// As Base64.
    Base64,
    /// As text. A payload that is not UTF-8 makes the request fail.
    Plain,
    /// As text if it is UTF-8, otherwise as Base64.
    Auto,
}

/// Query parameters for a page of waiting messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct WaitingQuery {
    /// Messages per page, 1 to 10,000. A page of large messages has fewer. Default: 100.
    pub limit: Option<usize>,
    /// The `meta.cursor` of the previous page. It stays valid while messages come and go.
    pub cursor: Option<String>,
    /// Adds payloads, which needs the role `administrator` and is audited. Default: `none`.
    #[param(inline)]
    pub payload: Option<PayloadFormat>,
}

/// Selects a part of a link's buffer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct BufferQuery {
    /// Only the messages that wait on this node.
    pub node: Option<String>,
}

/// A message in a session's queue or in a link's buffer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaitingMessage {
    /// The topic. For a link, it is the one that the remote gets.
    pub topic: String,
    /// The QoS with which it is sent.
    pub qos: u8,
    /// The retain flag with which it is sent.
    pub retain: bool,
    /// The client ID of the publisher.
    pub from_clientid: String,
    /// The size of the whole payload.
    pub payload_bytes: usize,
    /// When the cluster received it, in RFC 3339.
    pub received_at: String,
    /// The time since then.
    pub age_ms: u64,
    /// The time until it expires. 0 if it has expired, and will be dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
    /// `queued`, or `in_flight` if it was sent and is not acknowledged.
    pub state: String,
    /// The node on which it waits.
    pub node: String,
    /// Its traffic class, for a link with classes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The first 4,096 bytes of the payload, on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// `plain` or `base64`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_encoding: Option<String>,
}

/// Query parameters for a summary of waiting messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct WaitingTopicsQuery {
    /// Groups topics by this many of their first levels. Default: whole topics.
    pub levels: Option<usize>,
    /// The number of rows, 1 to 10,000. Default: 20.
    pub limit: Option<usize>,
}

/// A summary of waiting messages by topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaitingTopics {
    /// The topics with the most messages, in descending order.
    pub data: Vec<WaitingTopic>,
    /// The examined messages that are in no row.
    pub other_messages: usize,
    /// The size of their payloads.
    pub other_payload_bytes: u64,
    /// Whether a node met more topics than it keeps apart. Further ones count as other messages.
    pub too_many_topics: bool,
    /// The number of all waiting messages.
    pub count: usize,
    /// The number of messages that the summary covers. They are the oldest of each node.
    pub examined: usize,
    /// Whether every node has examined all its messages within its time limit.
    pub complete: bool,
    /// The nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}

/// The waiting messages of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaitingTopic {
    /// The topic, or its first levels followed by `/#`.
    pub topic: String,
    /// The number of messages.
    pub messages: usize,
    /// The size of their payloads.
    pub payload_bytes: u64,
    /// The age of the oldest.
    pub oldest_age_ms: u64,
    /// The age of the newest.
    pub newest_age_ms: u64,
}

/// Query parameters for a session's messages in EMQX's format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SessionMessagesQuery {
    /// Messages per page, 1 to 10,000. Default: 100.
    pub limit: Option<usize>,
    /// The `meta.position` of the previous page, or `none` for the first page.
    pub position: Option<String>,
    /// Adds payloads as `base64` or `plain`, which needs the role `administrator` and is audited.
    /// Default: `none`, unlike in EMQX.
    #[param(inline)]
    pub payload: Option<PayloadFormat>,
    /// Limits the payloads of a page in all, except for its first. Default: `1MB`.
    pub max_payload_bytes: Option<String>,
}

/// A page of a session's messages in EMQX's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionMessages {
    /// The messages, oldest first. Empty after the last page.
    pub data: Vec<SessionMessage>,
    /// Pagination details.
    pub meta: SessionMessagesMeta,
}

/// Pagination details of a session's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionMessagesMeta {
    /// The position of the oldest message of all, or `none`.
    pub start: String,
    /// Pass this value as `position` to get the next page.
    pub position: String,
    /// The number of messages on all pages.
    pub count: usize,
}

/// A message of a session in EMQX's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionMessage {
    /// The message ID in hexadecimal.
    pub msgid: String,
    /// The topic.
    pub topic: String,
    /// The QoS with which it is sent.
    pub qos: u8,
    /// When it was published, in milliseconds since 1970.
    pub publish_at: u64,
    /// The client ID of the publisher.
    pub from_clientid: String,
    /// The user name of the publisher, or `undefined`.
    pub from_username: String,
    /// When the cluster received it, in nanoseconds since 1970.
    pub inserted_at: String,
    /// Always 0. Absent for a message in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mqueue_priority: Option<u8>,
    /// The whole payload, on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
}
