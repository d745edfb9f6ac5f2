//! Generates unique message IDs.

use spanmq_session::MessageId;

/// Generates message IDs for one thread: 8 random bytes followed by a counter.
#[derive(Debug)]
pub(crate) struct MessageIds {
    prefix: [u8; 8],
    next: u64,
}

impl MessageIds {
    pub(crate) fn new() -> Self {
        Self { prefix: rand::random(), next: MessageId::HAS_CHECKSUM }
    }

    /// The next ID whose last two bytes are a checksum of this content.
    pub(crate) fn next_for(&mut self, topic: &str, payload: &[u8]) -> MessageId {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(topic.as_bytes());
        hasher.update(payload);
        self.next +=
            u64::from((hasher.finalize() as u16).wrapping_sub(self.next as u16).wrapping_sub(1));
        self.next()
    }

    pub(crate) fn next(&mut self) -> MessageId {
        self.next += 1;
        let mut id = [0; 16];
        let (high, low) = id.split_at_mut(8);
        high.copy_from_slice(&self.prefix);
        low.copy_from_slice(&self.next.to_be_bytes());
        MessageId(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_grow_and_end_with_the_checksum_of_their_content() {
        let mut ids = MessageIds::new();
        let all =
            [ids.next_for("t", b"a"), ids.next(), ids.next_for("t", b"a"), ids.next_for("t", b"b")];
        assert!(all.is_sorted_by(|a, b| a < b));
        assert!(all[0].0[14..] == all[2].0[14..] && all[0].0[14..] != all[3].0[14..]);
    }
}
