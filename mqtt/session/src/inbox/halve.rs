//! Shortens an inbox, to make room on the node.

use super::{Inbox, InboxEntry};

impl Inbox {
    /// Removes the older half of the QoS 0 messages and of the others, rounded up.
    pub(crate) fn halve(&mut self, mut evicted: impl FnMut(&InboxEntry)) {
        for oldest in self.qos0.drain(..self.qos0.len().div_ceil(2)) {
            self.bytes -= oldest.size();
            evicted(&oldest.entry);
        }
        for _ in 0..(self.acked.len() + self.spilled.len()).div_ceil(2) {
            self.take_oldest().iter().for_each(&mut evicted);
        }
        self.qos0.shrink_to_fit();
        self.acked.shrink_to_fit();
    }
}
