//! REST types for publishing and for retained messages.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// How a payload is encoded in JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PayloadEncoding {
    /// Plain text.
    #[default]
    Plain,
    /// Base64, for binary payloads.
    Base64,
}

/// One message to publish.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishRequest {
    /// Topic name.
    pub topic: String,
    /// The payload.
    #[serde(default)]
    pub payload: String,
    /// How the payload is encoded.
    #[serde(default)]
    pub payload_encoding: PayloadEncoding,
    /// QoS of the message: 0, 1 or 2.
    #[serde(default)]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// Whether the message is stored as the topic's retained message.
    #[serde(default)]
    pub retain: bool,
    /// The client ID to record as the message's publisher. Default: `rest@` followed by the node's
    /// name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clientid: Option<String>,
    /// MQTT 5 properties.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub properties: Option<PublishProperties>,
}

/// MQTT 5 properties of a message (MQTT 5.0 §3.3.2.3).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishProperties {
    /// 1 means that the payload is UTF-8 text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 1)]
    pub payload_format_indicator: Option<u8>,
    /// Lifetime of the message in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_expiry_interval: Option<u32>,
    /// Topic name for a response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<String>,
    /// Correlation data, given as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_data: Option<String>,
    /// MIME type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// MQTT 5 user properties, as name and value pairs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_properties: Option<std::collections::BTreeMap<String, String>>,
}

/// The result of publishing one message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PublishResult {
    /// The ID that the cluster assigned to the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// MQTT 5 reason code, such as 16 for no matching subscribers. Absent on plain success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason_code: Option<u8>,
    /// Explains the reason code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// Query parameters that filter and paginate the list of retained messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainedQuery {
    /// Only topics that this filter matches. Default: `#`.
    pub topic: Option<String>,
    /// Only messages that were received over this link.
    pub link: Option<String>,
    /// Rows per page, 1 to 10,000. Default: 100.
    pub limit: Option<usize>,
    /// The `meta.cursor` of the previous page.
    pub cursor: Option<String>,
}

/// Query of DELETE `/retainer/messages`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainedOfLinkQuery {
    /// Name of the link whose received retained messages are deleted.
    pub link: String,
}

/// The result of deleting retained messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemovedMessages {
    /// Number of deleted messages.
    pub removed: u64,
}

/// A retained message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetainedMessage {
    /// Topic name.
    pub topic: String,
    /// The ID that the cluster assigned to the message.
    pub msgid: String,
    /// QoS of the publish.
    pub qos: u8,
    /// Publish time in RFC 3339.
    pub publish_at: String,
    /// Client ID of the publisher.
    pub from_clientid: String,
    /// User name of the publisher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_username: Option<String>,
    /// The link over which the message was received. Absent for messages published in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// Expiry time in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry_at: Option<String>,
    /// Size of the payload in bytes.
    pub payload_bytes: usize,
    /// The payload in Base64. Included only when a single topic is requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The MQTT 5 properties. Included only with the payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub properties: Option<MessageProperties>,
}

/// The MQTT 5 properties of a stored message (MQTT 5.0 §3.3.2.3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MessageProperties {
    /// 1 means that the payload is UTF-8 text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_format_indicator: Option<u8>,
    /// MIME type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Topic name for a response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<String>,
    /// Correlation data in Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_data: Option<String>,
    /// User properties in the order of the publish. A name may be repeated.
    pub user_properties: Vec<UserProperty>,
}

/// An MQTT 5 user property.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserProperty {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: String,
}
