//! Which session has received which QoS 2 message, by the journal.
//!
//! Other nodes send the next server of a home all that the last one left unanswered. Some sessions have
//! such a message already, or have even delivered it, and must not take it again.

use std::collections::{HashSet, VecDeque};

use spanmq_session::{JournalOp, MessageId, QoS};

/// Deliveries that are remembered; the oldest gives way. They take 2 MiB in the journal.
const DELIVERIES_MAX: usize = 131_072;

/// A message id with a hash of the client id mixed in. Part of the stored format.
pub(super) type Key = [u8; 16];

#[derive(Debug, Default)]
pub(super) struct Received {
    keys: HashSet<Key>,
    in_order: VecDeque<Key>,
    /// The oldest record that this is made from.
    since: Option<u64>,
}

fn key(message: MessageId, client_id: &str) -> Key {
    // FNV-1a: the same in every build.
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = client_id.bytes().fold(0xcbf2_9ce4_8422_2325, step);
    (u128::from_be_bytes(message.0) ^ u128::from(hash) << 64).to_be_bytes()
}

impl Received {
    pub(super) fn contains(&self, message: MessageId, client_id: &str) -> bool {
        self.keys.contains(&key(message, client_id))
    }

    /// Learns the changes of a session in one record.
    pub(super) fn note(&mut self, record: u64, client_id: &str, ops: &[JournalOp]) {
        for op in ops {
            if let JournalOp::Enqueued(entry) = op
                && entry.qos == QoS::ExactlyOnce
            {
                self.since.get_or_insert(record);
                self.add(key(entry.message, client_id));
            }
        }
    }

    fn add(&mut self, key: Key) {
        if self.keys.insert(key) {
            self.in_order.push_back(key);
        }
        if self.in_order.len() > DELIVERIES_MAX
            && let Some(oldest) = self.in_order.pop_front()
        {
            self.keys.remove(&oldest);
        }
    }

    /// All of it, if a part would be lost with the records before `keep`.
    pub(super) fn to_rewrite(&self, keep: u64) -> Option<Vec<Key>> {
        (self.since? < keep).then(|| self.in_order.iter().copied().collect())
    }

    /// One record holds all of it now.
    pub(super) fn rewritten(&mut self, record: u64) {
        self.since = Some(record);
    }

    /// What such a record says.
    pub(super) fn read(record: u64, keys: Vec<Key>) -> Self {
        Self { keys: keys.iter().copied().collect(), in_order: keys.into(), since: Some(record) }
    }
}
