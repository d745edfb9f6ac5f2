//! One retained message, and when it expires.

use super::stamps::Stamp;
use crate::digest::EntryHash;
use crate::payload::Payload;
use crate::types::{Millis, Opaque, Revision};

/// The retained message of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedMessage {
    /// The encoded message.
    pub message: Payload,
    /// When the message expires, if it does.
    pub expiry_at_ms: Option<Millis>,
    /// Raft index of the write.
    pub revision: Revision,
    /// The time and origin of the write.
    pub stamp: Stamp,
    /// A hash of all fields except `stamp`, cached so that computing the checksum of the replicated
    /// state never has to read the payload.
    pub(super) content_hash: u64,
}

impl RetainedMessage {
    /// When the message expires. `shift` gives the time by which the clock has jumped since a date.
    pub fn ends_ms(&self, shift: fn(Millis) -> Millis) -> Option<Millis> {
        let written_ms = Some(self.stamp.at_ms).filter(|it| *it > 0);
        self.expiry_at_ms.map(|at| at.saturating_add(shift(written_ms.unwrap_or(at).min(at))))
    }

    /// Whether the message has expired, although it may not be removed yet.
    pub fn has_expired(&self, now_ms: Millis, shift: fn(Millis) -> Millis) -> bool {
        self.ends_ms(shift).is_some_and(|at| at <= now_ms)
    }

    /// The revision of a [fetched](Stamp::is_fetched) copy, and otherwise 0.
    pub fn fetched_at(&self) -> Revision {
        if self.stamp.is_fetched() { self.revision } else { 0 }
    }

    pub(crate) fn new(
        topic: &str,
        message: Opaque,
        expiry_at_ms: Option<Millis>,
        revision: Revision,
    ) -> Self {
        let content_hash = EntryHash::new(60)
            .text(topic)
            .bytes(&message.0)
            .u64(revision)
            .u64(expiry_at_ms.unwrap_or(u64::MAX))
            .finish();
        let (message, stamp) = (Payload::movable(message), Stamp::default());
        Self { message, expiry_at_ms, revision, stamp, content_hash }
    }
}
