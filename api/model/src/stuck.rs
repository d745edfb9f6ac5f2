//! REST types for the messages that a link's remote does not accept.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The stuck messages of a link on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StuckList {
    /// The oldest entries, at most 100 from each node.
    pub data: Vec<StuckMessages>,
    /// The number of all entries.
    pub total: usize,
    /// The nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}

/// Query parameters of the list of stuck messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct StuckQuery {
    /// Whether an administrator gets the payloads. Default: true.
    pub payloads: Option<bool>,
}

/// Messages of one publisher that wait because the remote does not accept the oldest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StuckMessages {
    /// Identifies this entry for discarding it.
    pub id: String,
    /// The node whose buffer has the messages.
    pub node: String,
    /// The client ID of the publisher.
    pub clientid: String,
    /// The topic of the oldest message.
    pub topic: String,
    /// The QoS of the oldest message.
    pub qos: u8,
    /// The first 4,096 bytes of the oldest message. Only administrators get them, which is audited.
    pub payload: String,
    /// `plain`, or `base64` if the payload is not UTF-8.
    pub payload_encoding: String,
    /// The size of the whole payload.
    pub payload_bytes: usize,
    /// How many messages are known to wait, including the oldest.
    pub messages: usize,
    /// Identifies the newest of these messages, for `through`.
    pub last: String,
    /// Time of the first failure, in RFC 3339.
    pub since: String,
    /// The number of failed attempts.
    pub attempts: u32,
    /// Machine-readable code of the last failure.
    pub reason: String,
    /// Human-readable description of the last failure.
    pub message: String,
}

/// Query parameters for discarding stuck messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct DiscardQuery {
    /// Whether to discard all messages of the entry. Default: only the oldest.
    pub all: Option<bool>,
    /// Discards up to this many of the oldest messages, such as the entry's `messages`.
    pub limit: Option<usize>,
    /// The entry's `last`. Messages that have arrived since it was listed are kept.
    pub through: Option<String>,
}

/// The result of discarding stuck messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Discarded {
    /// The number of messages that were discarded.
    pub discarded: usize,
}
