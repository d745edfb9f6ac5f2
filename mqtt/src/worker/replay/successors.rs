//! Notices when a late retained message is not followed by its connection's newer value. Does no I/O.
//!
//! That value is normally behind it on the same path, and a correction would overtake those in between.
//! But a node that restarts sends only its spool, which may have the older message and not the newer.

use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_state::{Stamp, Writer};
use spanmq_topic::TopicName;

/// The topics whose last delivery is older than another value, each with the end of the wait for it.
/// Each of them is a stored topic or was delivered lately, which limits them.
#[derive(Default)]
pub(super) struct Successors(HashMap<TopicName, (Stamp, Instant)>);

impl Successors {
    pub(super) fn expect(&mut self, topic: TopicName, last: Stamp, until: Instant) {
        self.0.insert(topic, (last, until));
    }

    /// Ends the wait of `topic`, because another of its values was delivered.
    pub(super) fn forget(&mut self, topic: &str) {
        if !self.0.is_empty() {
            self.0.remove(topic);
        }
    }

    pub(super) fn make_due(&mut self, now: Instant) {
        self.0.values_mut().for_each(|(_, until)| *until = now);
    }

    /// Takes the topics that have waited in vain, each with its last delivery.
    pub(super) fn overdue(&mut self, now: Instant) -> impl Iterator<Item = (TopicName, Stamp)> {
        let overdue = self.0.extract_if(move |_, (_, until)| *until <= now);
        overdue.map(|(topic, (last, _))| (topic, without_connection(last)))
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }
}

/// The stamp of a delivery that no live message of its connection is expected to follow.
pub(super) fn without_connection(last: Stamp) -> Stamp {
    last.by(Writer { connection: !last.writer.connection, ..last.writer })
}
