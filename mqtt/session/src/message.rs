//! An application message and its parts.

use std::fmt;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_topic::TopicName;

/// Counted for each message besides its texts and payload, so that empty ones are not free.
const FIXED_WEIGHT: usize = 192;

/// An application message in memory, shared by all that wait for it.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    /// Names this message in the cluster.
    pub id: MessageId,
    /// Where it was published.
    pub topic: TopicName,
    /// The application's bytes.
    pub payload: Bytes,
    /// As published; a delivery may be lower.
    pub qos: QoS,
    /// As published.
    pub retain: bool,
    /// What travels with it.
    pub properties: BoxedProperties,
    /// Client id of the publisher.
    pub from: Arc<str>,
    /// More about the publisher.
    pub publisher: Publisher,
    /// Wall clock at receipt, in milliseconds since 1970. For people and rules, never for expiry.
    pub timestamp_ms: u64,
    /// Monotonic clock at receipt (here, or what a codec worked out); expiry counts from it.
    pub received: Instant,
    /// How it came into the cluster.
    pub origin: Origin,
    /// It was routed before under this id and not answered, so some destinations may have had it.
    pub repeated: bool,
}

impl Message {
    /// Bytes that a queue counts for it.
    #[must_use]
    pub fn weight(&self) -> usize {
        FIXED_WEIGHT
            + self.topic.as_str().len()
            + self.payload.len()
            + self.properties.wire_len()
            + self.from.len()
    }

    /// When it is no longer to be delivered, if ever (MQTT 5.0 §3.3.2.3.3).
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let seconds = self.properties.message_expiry?;
        self.received.checked_add(Duration::from_secs(u64::from(seconds)))
    }

    /// Whether its expiry interval has passed.
    #[must_use]
    pub fn is_expired(&self, now: Instant) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// The expiry interval to forward: what was received minus the time it waited here
    /// [MQTT-3.3.2-6]. Parts of a second do not count as waiting.
    #[must_use]
    pub fn remaining_expiry(&self, now: Instant) -> Option<u32> {
        let interval = self.properties.message_expiry?;
        let waited = now.saturating_duration_since(self.received).as_secs();
        Some(interval.saturating_sub(u32::try_from(waited).unwrap_or(u32::MAX)))
    }
}

/// Names one message in the whole cluster; the shell that accepts a PUBLISH makes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct MessageId(pub [u8; 16]);

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// How often a message may arrive (MQTT 5.0 §4.3). Ordered: a higher level promises more.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[repr(u8)]
pub enum QoS {
    /// QoS 0: sent once, never acknowledged.
    #[default]
    AtMostOnce = 0,
    /// QoS 1: repeated until PUBACK.
    AtLeastOnce = 1,
    /// QoS 2: PUBREC, PUBREL, PUBCOMP.
    ExactlyOnce = 2,
}

impl QoS {
    /// The two bits on the wire.
    #[must_use]
    pub const fn as_u8(self) -> u8 {
        self as u8
    }

    /// `None` for 3, which no packet may carry [MQTT-3.3.1-4], and above.
    #[must_use]
    pub const fn from_u8(level: u8) -> Option<Self> {
        match level {
            0 => Some(Self::AtMostOnce),
            1 => Some(Self::AtLeastOnce),
            2 => Some(Self::ExactlyOnce),
            _ => None,
        }
    }

    /// Whether a flow with a packet id carries it.
    #[must_use]
    pub const fn is_acknowledged(self) -> bool {
        !matches!(self, Self::AtMostOnce)
    }
}

/// The PUBLISH properties that travel with a message to its subscribers (MQTT 5.0 §3.3.2.3).
///
/// Topic alias and subscription identifiers belong to one connection or session and are not here.
/// The field order is the stored format of version 1.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Properties {
    /// Payload format indicator: `Some(true)` is UTF-8 text. Forwarded unaltered [MQTT-3.3.2-4].
    pub payload_is_utf8: Option<bool>,
    /// Message expiry interval in seconds, as received.
    pub message_expiry: Option<u32>,
    /// Forwarded unaltered [MQTT-3.3.2-20].
    pub content_type: Option<Box<str>>,
    /// Forwarded unaltered [MQTT-3.3.2-15].
    pub response_topic: Option<Box<str>>,
    /// Forwarded unaltered [MQTT-3.3.2-16].
    pub correlation_data: Option<Bytes>,
    /// In the order received [MQTT-3.3.2-18].
    pub user: Vec<(Box<str>, Box<str>)>,
}

impl Properties {
    /// Bytes in the property block of a PUBLISH, with `message_expiry` if it is set.
    ///
    /// Cost: one pass over the user properties, without allocation.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        let text = |text: &Option<Box<str>>| text.as_ref().map_or(0, |text| 3 + text.len());
        let pair = |(name, value): &(Box<str>, Box<str>)| 5 + name.len() + value.len();
        self.payload_is_utf8.map_or(0, |_| 2)
            + self.message_expiry.map_or(0, |_| 5)
            + text(&self.content_type)
            + text(&self.response_topic)
            + self.correlation_data.as_ref().map_or(0, |data| 3 + data.len())
            + self.user.iter().map(pair).sum::<usize>()
    }
}

/// [`Properties`] that take one word where there are none, as in most messages. Borrowing them mutably
/// allocates.
#[derive(Debug, Clone, Default)]
pub struct BoxedProperties(Option<Box<Properties>>);

static NO_PROPERTIES: Properties = Properties {
    payload_is_utf8: None,
    message_expiry: None,
    content_type: None,
    response_topic: None,
    correlation_data: None,
    user: Vec::new(),
};

impl From<Properties> for BoxedProperties {
    #[inline]
    fn from(properties: Properties) -> Self {
        // Each property takes bytes on the wire.
        Self((properties.wire_len() > 0).then(|| Box::new(properties)))
    }
}

impl Deref for BoxedProperties {
    type Target = Properties;

    #[inline]
    fn deref(&self) -> &Properties {
        self.0.as_deref().unwrap_or(&NO_PROPERTIES)
    }
}

impl DerefMut for BoxedProperties {
    fn deref_mut(&mut self) -> &mut Properties {
        self.0.get_or_insert_default()
    }
}

impl PartialEq for BoxedProperties {
    fn eq(&self, other: &Self) -> bool {
        (self.0.is_none() && other.0.is_none()) || **self == **other
    }
}

/// What else is known of the client that published; for rules, traces and links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publisher {
    /// The name it logged in with.
    pub username: Option<Arc<str>>,
    /// Where it connected from.
    pub peer: Option<SocketAddr>,
    /// What it speaks.
    pub version: ProtocolVersion,
}

/// The protocol level of a CONNECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum ProtocolVersion {
    /// MQTT 3.1 ("MQIsdp").
    V31 = 3,
    /// MQTT 3.1.1.
    V311 = 4,
    /// MQTT 5.0.
    V5 = 5,
}

impl ProtocolVersion {
    /// The byte in CONNECT.
    #[must_use]
    pub const fn level(self) -> u8 {
        self as u8
    }

    /// The protocol name in CONNECT.
    #[must_use]
    pub const fn name(self) -> &'static str {
        if matches!(self, Self::V31) { "MQIsdp" } else { "MQTT" }
    }

    /// The version of a protocol level, if there is one.
    #[must_use]
    pub const fn from_level(level: u8) -> Option<Self> {
        match level {
            3 => Some(Self::V31),
            4 => Some(Self::V311),
            5 => Some(Self::V5),
            _ => None,
        }
    }

    /// Whether packets carry properties and reason codes.
    #[must_use]
    pub const fn is_v5(self) -> bool {
        matches!(self, Self::V5)
    }
}

/// How a message came into this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Origin {
    /// A client of this cluster published it.
    #[default]
    Local,
    /// It came over the link to this remote cluster, and crosses another only by transit.
    Link(Arc<str>),
}

impl Origin {
    /// The link that it came over.
    #[must_use]
    pub fn link(&self) -> Option<&Arc<str>> {
        match self {
            Self::Local => None,
            Self::Link(link) => Some(link),
        }
    }
}
