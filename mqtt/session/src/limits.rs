//! The limits of topics, sessions and queues.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_topic::TopicLimits;

use crate::lifetimes::{DEFAULT_LIFETIME_S, WrittenLifetimes};

const WEEK_S: u32 = 7 * 24 * 60 * 60;
const MIB: u64 = 1024 * 1024;

/// Which message is dropped when a session's queue is full (L8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// Drop the new message. A persistent session refuses QoS 1 and 2 to the publisher, so no
    /// acknowledged message is lost, but one abandoned session can block all its publishers.
    DropNewest,
    /// Drop the oldest message, even if it was acknowledged to its publisher, who is not notified.
    /// Messages for a shared group go to another member instead, as long as one has space.
    DropOldest,
}

/// Which limits of a queue are only its base size, which it may pass while its node has room (decision 94).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elastic {
    pub messages: bool,
    pub bytes: bool,
}

/// The size of a queue of QoS 1 and 2 messages, or of a part of one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueSize {
    pub messages: u64,
    pub bytes: u64,
}

/// All limits on topics, sessions, retained messages and output (L6–L9).
///
/// Each violation is counted by reason. Queue sizes in bytes use [`crate::Message::weight`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Maximum length of a topic name or filter in bytes, 1–65,535. Default: 65,535.
    pub topic_bytes_max: u16,
    /// Maximum number of levels in a topic name or filter, 1–65,535. Default: 128.
    pub topic_levels_max: u16,
    /// Maximum subscriptions per session, ≥ 1. Further ones are refused with 0x97. Default: 10,000.
    pub filters_per_session_max: u32,
    /// Maximum number of filters in one SUBSCRIBE or UNSUBSCRIBE, ≥ 1. Default: 1,000.
    pub filters_per_subscribe_max: u32,
    /// Maximum topic aliases per connection and direction; 0 turns them off. Default: 64.
    pub topic_aliases_max: u16,
    /// Maximum QoS 1 and 2 publishes of a v5 client that are routed at a time, announced in
    /// CONNACK. Further ones stay unread until one completes. 1–65,535. Default: 32.
    pub receive_max: u16,
    /// Like `receive_max`, for MQTT 3.1.1, where it cannot be announced. 1–65,535. Default: 1,000.
    pub receive_v3_max: u16,
    /// Maximum QoS 2 packet IDs per client that await PUBREL. A further PUBLISH is refused with
    /// 0x97 (MQTT 3.1.1: disconnected), or disconnected with 0x93 if CONNACK announced a lower
    /// limit. 1–65,535. Default: 2,000, twice the queue that a default mosquitto bridge sends at
    /// once.
    pub awaiting_release_max: u32,
    /// How long a connected client's QoS 2 packet ID is kept without a PUBREL. Default: 5 min.
    pub awaiting_release_time: Duration,
    /// Unacknowledged QoS 1 and 2 PUBLISH towards one client, also bounded by the client's own
    /// receive maximum. 1–65,535. Default: 100.
    pub in_flight_max: u16,
    /// Maximum messages queued in memory per session, counted separately for QoS 0 and for QoS 1
    /// and 2 together, ≥ 1. Default: 1,000.
    pub inbox_messages_max: u32,
    /// Maximum total bytes of the messages queued in memory per session. Default: 8 MiB.
    pub inbox_bytes_max: u64,
    /// Maximum messages that a persistent session spills to the store once memory is full. 0
    /// disables spilling. Default: 100,000.
    pub spill_messages_max: u32,
    /// Maximum bytes that a persistent session spills to the store. Default: 64 MiB.
    pub spill_bytes_max: u64,
    /// Whether a queue that stays in memory may pass the `inbox` limits. Default: no.
    pub inbox_elastic: Elastic,
    /// Whether a queue that spills may pass the `spill` limits. Default: no.
    pub spill_elastic: Elastic,
    /// Which message is dropped when the session's queue is full. Default: the oldest.
    pub overflow: Overflow,
    /// Whether QoS 0 messages are queued (in memory) for an offline persistent session. Default: no
    /// [MQTT 5.0 §3.1.2.11.2 leaves the choice].
    pub store_offline_qos0: bool,
    /// Maximum size of one retained message in bytes. Default: 1 MiB.
    pub retained_message_bytes_max: u32,
    /// Maximum size of a will's payload in bytes. Default: 64 KiB.
    pub will_bytes_max: u32,
    /// Maximum session expiry in seconds. Longer requests, including "never", are reduced to it.
    /// With `None` there is no cap, and 3.1.1 clean=false sessions never expire. Default: 30 days.
    pub session_expiry_max_s: Option<u32>,
    /// Maximum seconds that a message stays queued in a session, whether or not it has its own
    /// expiry. `None`: no cap. Default: 30 days.
    pub message_expiry_max_s: Option<u32>,
    /// The lifetimes that the operator has set. Default: none.
    pub written: WrittenLifetimes,
    /// Maximum Will Delay Interval in seconds. Default: 7 days.
    pub will_delay_max_s: u32,
    /// Maximum bytes in a connection's output buffer. The session pauses sending at a quarter of
    /// this. Default: 1 MiB.
    pub output_bytes_max: u64,
    /// Selects the block of packet IDs for QoS 2 messages to clients. Not a setting: the broker
    /// counts it up each time a home gets a primary. See `qos2_packet_ids`.
    #[serde(skip)]
    pub packet_id_block: u64,
}

impl Limits {
    /// Takes from `new` the limits on packets and queues, which may change while sessions exist.
    pub fn reload(&mut self, new: &Self) {
        self.topic_bytes_max = new.topic_bytes_max;
        self.topic_levels_max = new.topic_levels_max;
        self.filters_per_subscribe_max = new.filters_per_subscribe_max;
        self.will_bytes_max = new.will_bytes_max;
        self.inbox_messages_max = new.inbox_messages_max;
        self.inbox_bytes_max = new.inbox_bytes_max;
        self.spill_messages_max = new.spill_messages_max;
        self.spill_bytes_max = new.spill_bytes_max;
        (self.inbox_elastic, self.spill_elastic) = (new.inbox_elastic, new.spill_elastic);
    }

    /// The size that a queue may always reach, and which of its two limits are elastic.
    pub(crate) fn base_size(&self, spills: bool) -> (QueueSize, Elastic) {
        let (messages, bytes) = (u64::from(self.inbox_messages_max), self.inbox_bytes_max);
        if !spills {
            return (QueueSize { messages, bytes }, self.inbox_elastic);
        }
        let messages = messages + u64::from(self.spill_messages_max);
        let bytes = bytes.saturating_add(self.spill_bytes_max);
        (QueueSize { messages, bytes }, self.spill_elastic)
    }

    /// The size that a queue may never pass.
    pub(crate) fn size_max(&self, spills: bool) -> QueueSize {
        let (base, elastic) = self.base_size(spills);
        QueueSize {
            messages: if elastic.messages { u64::MAX } else { base.messages },
            bytes: if elastic.bytes { u64::MAX } else { base.bytes },
        }
    }

    /// The limits on topic names and filters.
    #[must_use]
    pub fn topics(&self) -> TopicLimits {
        TopicLimits {
            bytes_max: usize::from(self.topic_bytes_max),
            levels_max: usize::from(self.topic_levels_max),
        }
    }

    /// The packet IDs that QoS 2 messages to a client use.
    ///
    /// A session that is rebuilt without its journal does not know which IDs its client still holds,
    /// and the client would discard a new message with such an ID as a duplicate. Successive
    /// primaries therefore use different blocks: 255 of them, unless `in_flight_max` is above 128.
    /// Another region does not know those IDs either, so each takes its blocks from its own share.
    pub(crate) fn qos2_packet_ids(&self, region: RegionRank) -> RangeInclusive<u16> {
        let share = u16::MAX / u16::from(region.count);
        let size = self.in_flight_max.saturating_mul(2).max(256).min(share);
        let block = (self.packet_id_block % u64::from(share / size)) as u16;
        let before = u16::from(region.rank) * share + block * size;
        before + 1..=before + size
    }
}

/// This cluster's position among the regions that a client may connect to, by the order of their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegionRank {
    rank: u8,
    count: u8,
}

impl RegionRank {
    /// The rank for a client that does not change region.
    pub const ONLY: Self = Self { rank: 0, count: 1 };

    /// The rank of the region `own` beside the `others`.
    #[must_use]
    pub fn among<'a>(own: &str, others: impl Iterator<Item = &'a str>) -> Self {
        others.take(usize::from(u8::MAX - 1)).fold(Self::ONLY, |it, other| Self {
            rank: it.rank + u8::from(other < own),
            count: it.count + 1,
        })
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            topic_bytes_max: u16::MAX,
            topic_levels_max: 128,
            filters_per_session_max: 10_000,
            filters_per_subscribe_max: 1_000,
            topic_aliases_max: 64,
            receive_max: 32,
            receive_v3_max: 1_000,
            awaiting_release_max: 2_000,
            awaiting_release_time: Duration::from_secs(5 * 60),
            in_flight_max: 100,
            inbox_messages_max: 1_000,
            inbox_bytes_max: 8 * MIB,
            spill_messages_max: 100_000,
            spill_bytes_max: 64 * MIB,
            inbox_elastic: Elastic::default(),
            spill_elastic: Elastic::default(),
            overflow: Overflow::DropOldest,
            store_offline_qos0: false,
            retained_message_bytes_max: 1024 * 1024,
            will_bytes_max: 64 * 1024,
            session_expiry_max_s: Some(DEFAULT_LIFETIME_S),
            message_expiry_max_s: Some(DEFAULT_LIFETIME_S),
            written: WrittenLifetimes::NONE,
            will_delay_max_s: WEEK_S,
            output_bytes_max: MIB,
            packet_id_block: 0,
        }
    }
}
