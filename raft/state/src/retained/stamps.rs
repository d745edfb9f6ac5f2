//! The date and origin of retained writes and deletions, which `order` compares.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::digest::EntryHash;
use crate::types::{Epoch, Millis};

/// Memory budget for each kind of tombstone; beyond it the oldest are evicted. The value affects the
/// replicated state, so it must be equal on all nodes.
const TOMBSTONE_BYTES_MAX: usize = 4 << 20;
/// Overhead charged for each tombstone, in addition to the length of its topic.
const TOMBSTONE_BYTES: usize = 128;

/// The time and origin of a retained write. All fields are zero if they are unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// The date of the write, by the clock of the cluster that received the PUBLISH.
    pub at_ms: Millis,
    /// CRC32 of the name of the link that delivered the write (0 if local). The next fields are the
    /// CRC32 of the client ID and of the payload.
    pub(super) link: u32,
    pub(super) client: u32,
    pub(super) payload: u32,
    /// Commands and snapshots carry this field separately.
    #[serde(skip)]
    pub writer: Writer,
    /// The checksums of the link and payload of the topic's last value that a remote is known to have,
    /// combined; 0 if there is none. The store sets it, and snapshots carry it separately.
    #[serde(skip)]
    pub(crate) copied: u32,
    /// Whether another cluster's MQTT link, which is a client here, has reported the date. The store sets
    /// it, and snapshots carry it separately.
    #[serde(skip)]
    pub(crate) is_reported: bool,
}

/// The connection that made a retained write. All fields are zero if they are unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Writer {
    /// The epoch of the client's session.
    pub epoch: Epoch,
    /// The low half of the ID of the node that received the write, and so has it in its link buffers.
    pub node: u32,
    /// A checksum of the client's address.
    pub connection: u16,
    pub is_will: bool,
}

impl Stamp {
    /// The CRC32 of the payload.
    #[must_use]
    pub fn payload_crc(&self) -> u32 {
        self.payload
    }

    /// Whether the write was a deletion. The tombstone of an expired message is none.
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        self.payload == 0
    }

    /// Whether the message counts as a deletion with this date once it has expired. Only the will of
    /// one of this cluster's clients does (decision 48).
    #[must_use]
    pub fn deletes_at_expiry(&self) -> bool {
        self.writer.is_will && self.came_over(None) && self.at_ms > 0
    }

    /// Records the time of a retained write, with checksums of its link, client ID and payload.
    #[must_use]
    pub fn new(at_ms: Millis, link: Option<&str>, client: &str, payload: &[u8]) -> Self {
        let hash = crc32fast::hash;
        Self {
            at_ms,
            link: hash(link.unwrap_or_default().as_bytes()),
            client: hash(client.as_bytes()),
            payload: hash(payload),
            writer: Writer::default(),
            copied: 0,
            is_reported: false,
        }
    }

    /// This stamp with another writer.
    #[must_use]
    pub fn by(self, writer: Writer) -> Self {
        Self { writer, ..self }
    }

    /// Whether the write arrived over `link`; with `None`, whether it was a local write.
    #[must_use]
    pub fn came_over(&self, link: Option<&str>) -> bool {
        self.link == crc32fast::hash(link.unwrap_or_default().as_bytes())
    }

    /// Whether the value is a copy that no node has routed, so that only a replay delivers it.
    #[must_use]
    pub fn is_fetched(&self) -> bool {
        self.writer.node == 0 && !self.came_over(None)
    }

    /// The part that a command carries.
    pub(super) fn identity(self) -> (Millis, [u32; 3]) {
        (self.at_ms, [self.link, self.client, self.payload])
    }

    /// The date as other clusters must see it. `corrected_ms` is the date plus the steps of this cluster's
    /// clock since, which do not apply to a date from another clock. A `reported_ms` that lay in the future
    /// was clamped to this clock, so the steps can restore it. Only a message keeps it, not a tombstone.
    #[must_use]
    pub fn shared_date_ms(&self, corrected_ms: Millis, reported_ms: Option<Millis>) -> Millis {
        match reported_ms {
            _ if !self.came_over(None) => self.at_ms,
            Some(reported_ms) => corrected_ms.min(reported_ms).max(self.at_ms),
            None if self.is_reported => self.at_ms,
            None => corrected_ms,
        }
    }

    /// Whether the remote of `link` had this payload before this write was made.
    #[must_use]
    pub fn follows_copy(&self, link: &str, payload: &[u8]) -> bool {
        self.copied != 0
            && self.copied == crc32fast::hash(link.as_bytes()) ^ crc32fast::hash(payload)
    }

    /// This stamp for a write that replaces `current`.
    pub(super) fn after(self, current: &Self) -> Self {
        let is_copy = !current.came_over(None);
        Self {
            copied: if is_copy { current.link ^ current.payload } else { current.copied },
            ..self
        }
    }

    /// This stamp for a value that the remote of `link` has too.
    pub(super) fn matched(self, link: &str) -> Self {
        Self { copied: crc32fast::hash(link.as_bytes()) ^ self.payload, ..self }
    }

    /// Whether this write has another payload than `other`, and is not older.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        self.at_ms >= other.at_ms && self.payload != other.payload
    }

    /// This stamp's contribution to the digest of the replicated state. It is 0 if time and origin
    /// are unknown, so that older snapshots keep their digests.
    pub(super) fn hash(&self, topic: &str) -> u64 {
        if *self == Self::default() {
            0
        } else {
            EntryHash::new(61).text(topic).value(self).finish()
        }
    }
}

/// The stamps of the most recent deletions and expired wills, by topic.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Tombstones {
    pub(super) by_topic: BTreeMap<Arc<str>, Stamp>,
    /// Each kind has its own budget, so that neither evicts the other.
    deleted: Budget,
    expired: Budget,
    pub(super) digest: u64,
}

/// The tombstones of one kind, oldest first, and their size.
#[derive(Debug, Clone, Default, PartialEq)]
struct Budget {
    by_age: BTreeSet<(Millis, Arc<str>)>,
    bytes: usize,
}

impl Tombstones {
    fn budget(&mut self, stamp: &Stamp) -> &mut Budget {
        if stamp.is_deletion() { &mut self.deleted } else { &mut self.expired }
    }

    pub(super) fn insert(&mut self, topic: &Arc<str>, stamp: Stamp) {
        self.remove(topic);
        self.by_topic.insert(topic.clone(), stamp);
        self.digest = self.digest.wrapping_add(stamp.hash(topic));
        let budget = self.budget(&stamp);
        budget.by_age.insert((stamp.at_ms, topic.clone()));
        budget.bytes += TOMBSTONE_BYTES + topic.len();
        while self.budget(&stamp).bytes > TOMBSTONE_BYTES_MAX
            && let Some((_, oldest)) = self.budget(&stamp).by_age.pop_first()
        {
            self.remove(&oldest);
        }
    }

    pub(super) fn remove(&mut self, topic: &Arc<str>) {
        if let Some(stamp) = self.by_topic.remove(topic) {
            let budget = self.budget(&stamp);
            budget.by_age.remove(&(stamp.at_ms, topic.clone()));
            budget.bytes -= TOMBSTONE_BYTES + topic.len();
            self.digest = self.digest.wrapping_sub(stamp.hash(topic));
        }
    }
}
