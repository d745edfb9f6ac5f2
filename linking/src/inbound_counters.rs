//! Counters for the messages received over a link.

use std::sync::atomic::{AtomicU64, Ordering};

use spanmq_link_protocol::inbound::DropCause;

/// Counters of inbound messages.
#[derive(Debug, Default)]
pub struct InboundCounters {
    /// Messages that arrived.
    pub received: AtomicU64,
    /// Messages delivered to at least one subscriber.
    pub delivered: AtomicU64,
    /// Messages dropped because they do not match the link's topics, or the link is disabled.
    pub filtered: AtomicU64,
    /// Messages rejected as unauthorized or malformed.
    pub rejected: AtomicU64,
    /// Messages dropped as duplicates (W-44).
    pub duplicates: AtomicU64,
    /// Messages dropped by loop prevention, in either direction.
    pub looped: AtomicU64,
    /// Retained messages that retained sync has stored, deleted or sent.
    pub retained_synced: AtomicU64,
    /// How often an MQTT link has stopped reading, because too many messages waited for delivery.
    pub read_pauses: AtomicU64,
    /// Total payload bytes of the received messages, as encoded on the network.
    pub bytes: AtomicU64,
}

impl InboundCounters {
    pub(crate) fn dropped(&self, why: &DropCause) {
        let counter = match why {
            DropCause::Filtered | DropCause::LinkDisabled => &self.filtered,
            DropCause::Duplicate => &self.duplicates,
            DropCause::Looped => &self.looped,
            _ => &self.rejected,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn reset(&self) {
        let all = [&self.received, &self.delivered, &self.filtered, &self.rejected];
        for counter in all.into_iter().chain([
            &self.duplicates,
            &self.bytes,
            &self.looped,
            &self.retained_synced,
            &self.read_pauses,
        ]) {
            counter.store(0, Ordering::Relaxed);
        }
    }
}
