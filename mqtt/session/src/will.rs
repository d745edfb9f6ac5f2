//! The will, and when it is published.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_topic::TopicName;

use crate::{Limits, Message, MessageId, Origin, Properties, Publisher, QoS, SessionExpiry};

/// A client's will message, published when its connection ends abnormally (MQTT 5.0 §3.1.2.5).
#[derive(Debug, Clone, PartialEq)]
pub struct Will {
    /// The topic of the will message.
    pub topic: TopicName,
    /// The payload of the will message.
    pub payload: Bytes,
    /// The QoS of the will message.
    pub qos: QoS,
    /// Whether the will is published as a retained message.
    pub retain: bool,
    /// The PUBLISH properties of the will message.
    pub properties: Properties,
    /// The Will Delay Interval: seconds from the end of the connection until publication.
    pub delay_s: u32,
}

impl Will {
    /// Whether the will's payload is within `will_bytes_max`.
    #[must_use]
    pub fn fits(&self, limits: &Limits) -> bool {
        self.payload.len() <= limits.will_bytes_max as usize
    }

    /// Decides what happens to the will when the connection ends. A will that is due is published
    /// when its delay or the session ends, whichever comes first [MQTT-3.1.2-8].
    #[must_use]
    pub fn on_close(
        &self,
        now: Instant,
        cause: CloseCause,
        expiry: SessionExpiry,
        limits: &Limits,
    ) -> WillVerdict {
        let delay = Duration::from_secs(u64::from(self.delay_s.min(limits.will_delay_max_s)));
        match cause {
            CloseCause::Disconnect => WillVerdict::Discard,
            CloseCause::TakenOver if !delay.is_zero() => WillVerdict::Discard,
            CloseCause::TakenOver | CloseCause::TakenOverClean => WillVerdict::Publish,
            CloseCause::DisconnectWithWill | CloseCause::Broken => {
                let after_delay = now.checked_add(delay);
                match after_delay.into_iter().chain(expiry.ends_at(now)).min() {
                    Some(due) if due > now => WillVerdict::PublishAt(due),
                    _ => WillVerdict::Publish,
                }
            }
        }
    }

    /// Converts the will into a message received at `now`, so that expiry counts from publication.
    #[must_use]
    pub fn into_message(
        self,
        now: Instant,
        timestamp_ms: u64,
        id: MessageId,
        from: Arc<str>,
        publisher: Publisher,
    ) -> Message {
        Message {
            id,
            topic: self.topic,
            payload: self.payload,
            qos: self.qos,
            retain: self.retain,
            properties: self.properties.into(),
            from,
            publisher,
            timestamp_ms,
            received: now,
            origin: Origin::Local,
            link_wait_s: 0,
            repeated: false,
        }
    }
}

/// Why a connection ended, as far as its will is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseCause {
    /// The client sent DISCONNECT 0x00, or any DISCONNECT of 3.1.1.
    Disconnect,
    /// The client sent DISCONNECT 0x04.
    DisconnectWithWill,
    /// Any other cause: keep-alive timeout, error, kick, closed socket or server shutdown.
    Broken,
    /// A new connection of the same client takes the session over and keeps it.
    TakenOver,
    /// A new connection of the same client starts clean: the session ends.
    TakenOverClean,
}

/// What to do with a will when its connection has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillVerdict {
    /// Discard the will [MQTT-3.14.4-3].
    Discard,
    /// Publish the will now.
    Publish,
    /// Publish the will at this time, or when the session ends if that is sooner. Discard it if a
    /// new connection resumes the session first [MQTT-3.1.3-9].
    PublishAt(Instant),
}
