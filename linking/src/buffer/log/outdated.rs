//! Keeps an outdated retained message in the files until the link has repeated its topic's newest value.
//!
//! Such a message crosses without its retain flag, and the newer value may never cross by itself, because
//! a buffer can have refused it. Only memory knows that a repeat is owed. After a crash, the link therefore
//! sends the message again, which leads to the repeat.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Log;

/// A message is kept no longer than this, because it pins its file and all later ones.
const KEPT_MAX: Duration = Duration::from_secs(6);

/// The last delivered outdated message of each topic.
#[derive(Debug, Default)]
pub(super) struct Outdated {
    by_record: BTreeMap<u64, (Arc<str>, Instant)>,
    by_topic: HashMap<Arc<str>, u64>,
}

impl Outdated {
    pub(super) fn oldest_record(&self) -> Option<u64> {
        self.by_record.first_key_value().map(|(record, _)| *record)
    }
}

impl Log {
    /// Keeps the record of the message that [`Log::remove`] has just removed, instead of settling it.
    pub(in crate::buffer) fn keep_outdated(&mut self, record: u64, topic: Arc<str>, now: Instant) {
        if self.settled.0.pop_if(|last| *last == record).is_none() {
            return;
        }
        if let Some(earlier) = self.outdated.by_topic.insert(topic.clone(), record) {
            self.outdated.by_record.remove(&earlier);
            self.settled.0.push(earlier);
        }
        self.outdated.by_record.insert(record, (topic, now));
    }

    /// Settles the kept records, except the recent ones whose topic still `awaits_repeat`.
    pub(in crate::buffer) fn settle_outdated(
        &mut self,
        now: Instant,
        awaits_repeat: impl Fn(&str) -> bool,
    ) {
        let Outdated { by_record, by_topic } = &mut self.outdated;
        let is_done = |_: &u64, (topic, at): &mut (Arc<str>, Instant)| {
            now >= *at + KEPT_MAX || !awaits_repeat(topic)
        };
        for (record, (topic, _)) in by_record.extract_if(.., is_done) {
            by_topic.remove(&topic);
            self.settled.0.push(record);
        }
        by_topic.shrink_to(2 * by_topic.len());
    }

    pub(in crate::buffer) fn keeps_outdated(&self) -> bool {
        !self.outdated.by_record.is_empty()
    }
}
