//! The index for a log whose class sets `latest`, which keeps only the newest message per topic.
//!
//! In such a log, a message's lane is the hash of its topic. A new value replaces the queued one in
//! place, so a frequently updated topic is not always pushed to the back. The order of the records
//! on disk therefore differs from the queue order.
//!
//! A message without the retain flag does not replace a retained one, which the remote must still
//! store. So a topic has at most two messages: a retained one, and a plain one behind it.

use std::collections::HashMap;

use super::record::{Buffered, Head};

#[derive(Debug, Default)]
pub(super) struct Latest {
    /// Maps a topic hash (the lane) and a retain flag to the sequence number of the queued message.
    by_topic: HashMap<(u64, bool), u64>,
}

impl Latest {
    pub(super) fn of_topic(&self, lane: u64, is_retained: bool) -> Option<u64> {
        self.by_topic.get(&(lane, is_retained)).copied()
    }

    /// The sequence numbers of the messages that one with `head` replaces, in queue order.
    pub(super) fn replaced_by(&self, head: Head) -> impl Iterator<Item = u64> + use<> {
        let retained = self.of_topic(head.lane, true).filter(|_| head.is_retained);
        retained.into_iter().chain(self.of_topic(head.lane, false))
    }

    pub(super) fn add(&mut self, sequence: u64, entry: &Buffered) {
        self.by_topic.insert((entry.head.lane, entry.head.is_retained), sequence);
    }

    pub(super) fn remove(&mut self, entry: &Buffered) {
        self.by_topic.remove(&(entry.head.lane, entry.head.is_retained));
    }
}
