//! An application message and its parts.

use std::fmt;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bincode::Encode;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_queue::IdFlag;
use spanmq_topic::{BadText, Charset, TopicName, check_binary};

/// Fixed overhead in bytes added to each message's size, so that empty messages count too.
const FIXED_WEIGHT: usize = 192;
/// The memory that a user property takes beyond its size in a packet.
const USER_PROPERTY_WEIGHT: usize = 40;
/// This many user properties count only with their size in a packet, so that the limits of a queue
/// keep their meaning for ordinary messages.
const LIGHT_USER_PROPERTIES: usize = 32;

/// An application message in memory, shared by all queues that contain it.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    /// Identifies this message across the cluster.
    pub id: MessageId,
    /// The topic that the message was published to.
    pub topic: TopicName,
    /// The message payload.
    pub payload: Bytes,
    /// The published QoS. A delivery may use a lower one.
    pub qos: QoS,
    /// The retain flag as published.
    pub retain: bool,
    /// The PUBLISH properties that are forwarded to subscribers.
    pub properties: BoxedProperties,
    /// Client id of the publisher.
    pub from: Arc<str>,
    /// The publisher's username, address and protocol version.
    pub publisher: Publisher,
    /// Receipt time in Unix milliseconds, never used for expiry. For a retained message it is the date
    /// by the cluster clock, which orders the values of a topic.
    pub timestamp_ms: u64,
    /// Monotonic receipt time, from which expiry counts. Decoding derives it from the stored age.
    pub received: Instant,
    /// Whether the message came from a local client or over a link.
    pub origin: Origin,
    /// The whole seconds from `received` until the message arrived over a link.
    pub link_wait_s: u32,
    /// Whether this message may be a duplicate: it was already routed under this ID without being
    /// acknowledged to its publisher, so some destinations may have it.
    pub repeated: bool,
}

impl Message {
    /// The size in bytes that the message counts against queue limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        FIXED_WEIGHT
            + self.topic.as_str().len()
            + self.payload.len()
            + self.properties.weight()
            + self.from.len()
    }

    /// Removes the properties that subscribers could not read.
    ///
    /// # Errors
    /// They could not read the topic, so the message must not be sent.
    #[inline]
    pub fn conform(&mut self, charset: Charset) -> Result<(), BadText> {
        self.properties.remove_invalid(charset);
        // A `TopicName` always meets the standard.
        if charset == Charset::Strict { charset.check(&self.topic) } else { Ok(()) }
    }

    /// When the message expires, if it has an expiry interval (MQTT 5.0 §3.3.2.3.3).
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let seconds = self.properties.message_expiry?;
        self.received.checked_add(Duration::from_secs(u64::from(seconds)))
    }

    /// When the message arrived in this cluster. Its wait in a session counts from here.
    #[must_use]
    pub fn arrived(&self) -> Instant {
        self.received
            .checked_add(Duration::from_secs(self.link_wait_s.into()))
            .unwrap_or(self.received)
    }

    /// Whether the message's expiry interval has passed.
    #[must_use]
    pub fn is_expired(&self, now: Instant) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// The expiry interval to forward: the received interval minus the whole seconds spent in the
    /// broker [MQTT-3.3.2-6].
    #[must_use]
    pub fn remaining_expiry(&self, now: Instant) -> Option<u32> {
        let interval = self.properties.message_expiry?;
        let waited = now.saturating_duration_since(self.received).as_secs();
        Some(interval.saturating_sub(u32::try_from(waited).unwrap_or(u32::MAX)))
    }

    /// The expiry interval to forward if the message must not get older than `max_age_s`.
    #[cold]
    pub(crate) fn expiry_within(&self, now: Instant, max_age_s: u32) -> u32 {
        let interval = self.properties.message_expiry.map_or(max_age_s, |own| own.min(max_age_s));
        let waited = now.saturating_duration_since(self.received).as_secs();
        interval.saturating_sub(u32::try_from(waited).unwrap_or(u32::MAX))
    }
}

/// Call it for each message of a list, with those that are left. Every sixteenth call reads from the
/// next sixteen, so that their cache misses overlap instead of occurring one by one.
#[inline]
pub fn prefetch<'a>(left: impl ExactSizeIterator<Item = &'a Message>) {
    const AHEAD: usize = 16;
    if left.len().is_multiple_of(AHEAD) {
        let first = |bytes: &[u8]| bytes.first().copied().unwrap_or(0);
        let read = |it: &Message| {
            first(it.topic.as_bytes()) ^ first(&it.payload) ^ it.from.len() as u8 ^ it.qos.as_u8()
        };
        std::hint::black_box(left.take(AHEAD).fold(0, |all, it| all ^ read(it)));
    }
}

/// A cluster-wide unique message ID, assigned by the broker when it accepts a PUBLISH.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, Encode,
)]
pub struct MessageId(pub [u8; 16]);

impl MessageId {
    /// The ninth byte of an ID with a checksum. In other IDs, it is the highest byte of a counter.
    const HAS_CHECKSUM: u8 = 0x40;

    /// This ID for a QoS 2 publish, with a checksum of its content above the low 40 bits of the counter.
    #[must_use]
    pub fn with_checksum(mut self, checksum: u16) -> Self {
        let [high, low] = checksum.to_be_bytes();
        self.0[8..11].copy_from_slice(&[Self::HAS_CHECKSUM, high, low]);
        self
    }

    /// Whether the checksums in the IDs of two QoS 2 publishes show that their contents differ.
    pub(crate) fn has_other_content(self, other: Self) -> bool {
        [self.0[8], other.0[8]] == [Self::HAS_CHECKSUM; 2] && self.0[9..11] != other.0[9..11]
    }

    /// This ID, marked as that of a will.
    #[must_use]
    pub fn for_will(self) -> Self {
        Self(IdFlag::Will.set(self.0))
    }

    /// This ID, marked as that of a retained message with an earlier date than its publication.
    #[must_use]
    pub fn backdated(self) -> Self {
        Self(IdFlag::Backdated.set(self.0))
    }

    #[must_use]
    pub fn is_will(self) -> bool {
        IdFlag::Will.is_set(&self.0)
    }

    #[must_use]
    pub fn is_backdated(self) -> bool {
        IdFlag::Backdated.is_set(&self.0)
    }
}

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

/// The MQTT quality of service (MQTT 5.0 §4.3). Ordered: a higher level guarantees more.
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
    /// The QoS level as a number, 0 to 2, as encoded in packets.
    #[must_use]
    pub const fn as_u8(self) -> u8 {
        self as u8
    }

    /// Parses a QoS level. Returns `None` for 3 and above, which are invalid [MQTT-3.3.1-4].
    #[must_use]
    pub const fn from_u8(level: u8) -> Option<Self> {
        match level {
            0 => Some(Self::AtMostOnce),
            1 => Some(Self::AtLeastOnce),
            2 => Some(Self::ExactlyOnce),
            _ => None,
        }
    }

    /// Whether this is QoS 1 or 2, which use a packet ID and acknowledgements.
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
    /// The Content Type property, forwarded to subscribers unaltered [MQTT-3.3.2-20].
    pub content_type: Option<Box<str>>,
    /// The Response Topic property, forwarded to subscribers unaltered [MQTT-3.3.2-15].
    pub response_topic: Option<Box<str>>,
    /// The Correlation Data property, forwarded to subscribers unaltered [MQTT-3.3.2-16].
    pub correlation_data: Option<Bytes>,
    /// User properties, in the order received [MQTT-3.3.2-18].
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

    /// Checks that the properties can be sent to subscribers.
    ///
    /// # Errors
    /// As [`Charset::check_properties`].
    pub fn check(&self, charset: Charset) -> Result<(), (&'static str, BadText)> {
        charset.check_properties(
            self.content_type.as_deref(),
            self.response_topic.as_deref(),
            self.correlation_data.as_deref(),
            self.user.iter().map(|(name, value)| (&**name, &**value)),
        )
    }

    /// Removes the properties that fail [`Self::check`].
    pub fn remove_invalid(&mut self, charset: Charset) {
        self.content_type.take_if(|it| charset.check(it).is_err());
        self.response_topic.take_if(|it| charset.check_topic(it).is_err());
        self.correlation_data.take_if(|it| check_binary(it).is_err());
        self.user.retain(|(name, value)| charset.check(name).and(charset.check(value)).is_ok());
    }
}

/// [`Properties`] on the heap, which clones share. They need no allocation when empty, as in most
/// messages. A mutable borrow allocates or copies them if needed.
#[derive(Debug, Clone, Default)]
pub struct BoxedProperties(Option<Arc<Properties>>);

static NO_PROPERTIES: Properties = Properties {
    payload_is_utf8: None,
    message_expiry: None,
    content_type: None,
    response_topic: None,
    correlation_data: None,
    user: Vec::new(),
};

impl BoxedProperties {
    /// [`Properties::wire_len`], which is quick without properties.
    #[inline]
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.0.as_deref().map_or(0, Properties::wire_len)
    }

    /// Their part of [`Message::weight`].
    #[inline]
    fn weight(&self) -> usize {
        self.0.as_deref().map_or(0, |it| {
            it.wire_len()
                + it.user.len().saturating_sub(LIGHT_USER_PROPERTIES) * USER_PROPERTY_WEIGHT
        })
    }

    /// [`Properties::remove_invalid`], which copies shared properties only if one is invalid.
    #[inline]
    pub fn remove_invalid(&mut self, charset: Charset) {
        if self.0.as_ref().is_some_and(|it| it.check(charset).is_err()) {
            Properties::remove_invalid(self, charset);
        }
    }
}

impl From<Properties> for BoxedProperties {
    #[inline]
    fn from(properties: Properties) -> Self {
        // Every property has a non-zero wire size, so a length of 0 means that there are none.
        Self((properties.wire_len() > 0).then(|| Arc::new(properties)))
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
        Arc::make_mut(self.0.get_or_insert_default())
    }
}

impl PartialEq for BoxedProperties {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq::<Properties>(&**self, &**other) || **self == **other
    }
}

/// Details of the publishing client, for rules, traces and links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publisher {
    /// The client's username.
    pub username: Option<Arc<str>>,
    /// The client's socket address.
    pub peer: Option<SocketAddr>,
    /// The client's MQTT version.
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
    /// The protocol level byte that identifies this version in CONNECT.
    #[must_use]
    pub const fn level(self) -> u8 {
        self as u8
    }

    /// The protocol name in CONNECT.
    #[must_use]
    pub const fn name(self) -> &'static str {
        if matches!(self, Self::V31) { "MQIsdp" } else { "MQTT" }
    }

    /// The MQTT version for a CONNECT's protocol level; `None` if the level is unknown.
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
    /// The message arrived over the link to this remote cluster. It is forwarded over another link
    /// only if `transit` is enabled.
    Link(Arc<str>),
}

impl Origin {
    /// The name of the link that the message arrived over, if any.
    #[must_use]
    pub fn link(&self) -> Option<&Arc<str>> {
        match self {
            Self::Local => None,
            Self::Link(link) => Some(link),
        }
    }
}
