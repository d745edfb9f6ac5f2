//! The index for a log whose class sets `latest`, which keeps only the newest message per topic.
//!
//! In such a log, a message's lane is the hash of its topic. A new value replaces the queued one in
//! place, so a frequently updated topic is not always pushed to the back. The order of the records
//! on disk therefore differs from the queue order.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Weak};

use super::record::Buffered;

#[derive(Debug, Default)]
pub(super) struct Latest {
    /// Maps a topic hash (the lane) to the sequence number of its queued message.
    by_topic: HashMap<u64, u64>,
    /// Maps an on-disk record number to the sequence number of its message.
    pub(super) by_record: BTreeMap<u64, u64>,
    /// Writes that are still being replicated to the mirrors. Each has the number of the oldest
    /// record that was still queued before that write, which the mirrors must keep until then.
    copying: VecDeque<(Weak<()>, u64)>,
}

impl Latest {
    pub(super) fn of_topic(&self, lane: u64) -> Option<u64> {
        self.by_topic.get(&lane).copied()
    }

    pub(super) fn add(&mut self, sequence: u64, entry: &Buffered) {
        self.by_topic.insert(entry.head.lane, sequence);
        self.by_record.extend(entry.record.map(|record| (record, sequence)));
    }

    pub(super) fn remove(&mut self, entry: &Buffered) {
        self.by_topic.remove(&entry.head.lane);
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
