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
        Self { prefix: rand::random(), next: 0 }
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
