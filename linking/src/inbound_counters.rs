//! What became of the messages that came over a link.

use std::sync::atomic::{AtomicU64, Ordering};

use spanmq_link_protocol::inbound::DropCause;

/// Counters of inbound messages.
#[derive(Debug, Default)]
pub struct InboundCounters {
    /// Messages that arrived.
    pub received: AtomicU64,
    /// Delivered to somebody.
    pub delivered: AtomicU64,
    /// Not wanted by the link's topics, or the link is disabled.
    pub filtered: AtomicU64,
    /// Not allowed, or not a message.
    pub rejected: AtomicU64,
    /// Seen before (W-44).
    pub duplicates: AtomicU64,
    /// Stopped, in either direction, because they would have gone in a circle.
    pub looped: AtomicU64,
    /// Retained messages that a comparison stored, deleted or sent.
    pub retained_synced: AtomicU64,
    /// Bytes of their payloads on the wire.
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
        ]) {
            counter.store(0, Ordering::Relaxed);
        }
    }
}
