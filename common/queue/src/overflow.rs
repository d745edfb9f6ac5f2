//! What happens when an outbound queue is full.

use crate::queue::{Queue, Queued, Tier, Usage};

/// The policy for a new message when the queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// Drop the oldest messages until the new one fits.
    DropOldest,
    /// Keep the queued messages. The caller refuses or drops the new one.
    Refuse,
}

/// The result of [`Queue::admit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// The message fits without eviction.
    Fits,
    /// To make room, remove the queued message with this sequence number, then check again whether
    /// the new message fits.
    Evict(u64),
    /// The message cannot be queued.
    Full,
}

impl<E: Queued> Queue<E> {
    /// Decides whether a message of size `bytes` fits into the queue's memory or disk part
    /// (`tier`), whose capacity is `limit`. Nothing is evicted for a message that would not fit
    /// into an empty queue.
    pub fn admit(
        &mut self,
        bytes: usize,
        tier: Tier,
        limit: Usage,
        overflow: Overflow,
    ) -> Admission {
        let used = self.usage(tier);
        if used.messages < limit.messages && used.bytes + bytes <= limit.bytes {
            return Admission::Fits;
        }
        match (overflow, self.oldest(tier)) {
            (Overflow::DropOldest, Some((oldest, _))) if bytes <= limit.bytes => {
                Admission::Evict(oldest)
            }
            _ => Admission::Full,
        }
    }
}
