//! Turns a stored retained value into a message.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Message;
use spanmq_session::codec::decode_message;

use crate::clock::expiry_clock_ms_at;
use crate::ports::Retained;

/// Decodes a stored retained message. `None` if it has expired or cannot be decoded.
pub(crate) fn read(retained: &Retained, now: Instant) -> Option<Message> {
    let now_ms = expiry_clock_ms_at(now);
    if retained.expiry_at_ms.is_some_and(|at| at <= now_ms) {
        return None;
    }
    let mut message = match decode_message(&retained.message.read(), now, Duration::ZERO) {
        Ok(message) => message,
        Err(error) => {
            tracing::warn!(topic = %retained.topic, %error, "a retained message cannot be read");
            return None;
        }
    };
    // Count the time since the message was published towards its expiry [MQTT-3.3.2-6].
    let expiry = retained.expiry_at_ms.zip(message.properties.message_expiry);
    let published_ms =
        expiry.map(|(at_ms, seconds)| at_ms.saturating_sub(u64::from(seconds) * 1_000));
    let waited =
        Duration::from_millis(now_ms.saturating_sub(published_ms.unwrap_or(message.timestamp_ms)));
    message.received = now.checked_sub(waited).unwrap_or(message.received);
    Some(message)
}
