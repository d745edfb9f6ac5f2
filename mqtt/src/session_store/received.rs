//! Tracks, from the journal, which session has received which QoS 2 message.
//!
//! After a failover, other nodes resend to the new primary all messages that the old one had not
//! acknowledged. Some sessions have already queued or even delivered such a message, and must not
//! accept it again.

use spanmq_queue::FifoSet;
use spanmq_session::{JournalOp, MessageId, QoS};

/// Maximum number of remembered (QoS 2 message, session) pairs, which detect duplicates after a
/// failover. The oldest is evicted first. A full set takes 2 MiB in the journal.
const DELIVERIES_MAX: usize = 131_072;

/// A message ID combined with a hash of the client ID. Part of the stored format.
pub(super) type Key = [u8; 16];

#[derive(Debug, Default)]
pub(super) struct Received {
    keys: FifoSet<Key, DELIVERIES_MAX>,
    /// The number of the oldest journal record needed to rebuild `keys`.
    since: Option<u64>,
}

/// FNV-1a, because the hash must be the same in every build.
pub(super) fn hash(client_id: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    client_id.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

pub(super) fn key(message: MessageId, client_id: &str) -> Key {
    (u128::from_be_bytes(message.0) ^ u128::from(hash(client_id)) << 64).to_be_bytes()
}

impl Received {
    pub(super) fn contains(&self, message: MessageId, client_id: &str) -> bool {
        self.keys.contains(&key(message, client_id))
    }

    /// The size of the journal record that lists all remembered pairs.
    pub(super) fn bytes(&self) -> u64 {
        (self.keys.len() * size_of::<Key>()) as u64
    }

    /// Remembers each QoS 2 message that `ops` add to the session's inbox. `record` is the number
    /// of the journal record that contains `ops`.
    pub(super) fn note(&mut self, record: u64, client_id: &str, ops: &[JournalOp]) {
        for op in ops {
            if let JournalOp::Enqueued(entry) = op
                && entry.qos == QoS::ExactlyOnce
            {
                self.since.get_or_insert(record);
                self.keys.insert(key(entry.message, client_id), ());
            }
        }
    }

    /// Returns all remembered (QoS 2 message, session) pairs if purging the journal records before
    /// `keep` would lose any of them. The caller must then write them to the journal again.
    pub(super) fn to_rewrite(&self, keep: u64) -> Option<Vec<Key>> {
        (self.since? < keep).then(|| self.keys.keys().collect())
    }

    /// Notes that all remembered (QoS 2 message, session) pairs have been written again, into the
    /// journal record number `record`.
    pub(super) fn rewritten(&mut self, record: u64) {
        self.since = Some(record);
    }

    /// Restores the remembered QoS 2 deliveries from a journal record that lists all of them.
    pub(super) fn read(record: u64, keys: Vec<Key>) -> Self {
        Self { keys: keys.into(), since: Some(record) }
    }
}
