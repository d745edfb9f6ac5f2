//! What happens when an outbound queue is full.

use crate::queue::{Queue, Queued, Tier, Usage};

/// What a full queue does with one more message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// It drops its oldest messages until the new one fits.
    DropOldest,
    /// It keeps what it has. The caller refuses or drops the new message.
    Refuse,
}

/// The answer of [`Queue::admit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// There is room.
    Fits,
    /// Remove this entry and ask again.
    Evict(u64),
    /// The message cannot be queued.
    Full,
}

impl<E: Queued> Queue<E> {
    /// Decides on a message of `bytes` for a tier that may hold `limit`. Nothing is evicted for a message
    /// that would not fit into an empty queue.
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
