//! What a log of a class with `latest` knows besides its queue.
//!
//! The lane of a message is the hash of its topic. A new value takes the place of the waiting one in the
//! queue, so a topic that changes often is not always last. The order of the records therefore differs
//! from that of the queue.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Weak};

use super::record::Buffered;

#[derive(Debug, Default)]
pub(super) struct Latest {
    /// Sequence numbers by lane.
    by_topic: HashMap<u64, u64>,
    /// Sequence numbers by record.
    pub(super) by_record: BTreeMap<u64, u64>,
    /// Writes whose copies are under way, each with the oldest record before it.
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

    /// The copies of the records from `oldest` on are needed for as long as `pending` lives: the values
    /// that replace them are not safe before.
    pub(super) fn copying(&mut self, pending: &Arc<()>, oldest: u64) {
        self.oldest_needed_copy();
        self.copying.push_back((Arc::downgrade(pending), oldest));
    }

    pub(super) fn oldest_needed_copy(&mut self) -> Option<u64> {
        while self.copying.pop_front_if(|(pending, _)| pending.strong_count() == 0).is_some() {}
        self.copying.front().map(|(_, oldest)| *oldest)
    }
}
