//! The index for a log whose class sets `latest`, which keeps only the newest message per topic.
//!
//! In such a log, a message's lane is the hash of its topic. A new value replaces the queued one in
//! place, so a frequently updated topic is not always pushed to the back. The order of the records
//! on disk therefore differs from the queue order.
//!
//! A message without the retain flag does not replace a retained one, which the remote must still
//! store. So a topic has at most two messages: a retained one, and a plain one behind it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Weak};

use super::record::{Buffered, Head};

#[derive(Debug, Default)]
pub(super) struct Latest {
    /// Maps a topic hash (the lane) and a retain flag to the sequence number of the queued message.
    by_topic: HashMap<(u64, bool), u64>,
    /// Maps an on-disk record number to the sequence number of its message.
    pub(super) by_record: BTreeMap<u64, u64>,
    /// Writes that are still being replicated to the mirrors. Each has the number of the oldest
    /// record that was still queued before that write, which the mirrors must keep until then.
    copying: VecDeque<(Weak<()>, u64)>,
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
        self.by_record.extend(entry.record.map(|record| (record, sequence)));
    }

    pub(super) fn remove(&mut self, entry: &Buffered) {
        self.by_topic.remove(&(entry.head.lane, entry.head.is_retained));
        if let Some(record) = entry.record {
            self.by_record.remove(&record);
        }
    }

    /// Makes the mirrors keep the buffer's records from number `oldest` onwards until `pending` is
    /// dropped, which signals that the newer messages that replace those records have been
    /// replicated.
    pub(super) fn copying(&mut self, pending: &Arc<()>, oldest: u64) {
        self.oldest_needed_copy();
        self.copying.push_back((Arc::downgrade(pending), oldest));
    }

    pub(super) fn oldest_needed_copy(&mut self) -> Option<u64> {
        while self.copying.pop_front_if(|(pending, _)| pending.strong_count() == 0).is_some() {}
        self.copying.front().map(|(_, oldest)| *oldest)
    }
}
