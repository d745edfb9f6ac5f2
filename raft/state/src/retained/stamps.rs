//! When each retained message was written or deleted, so that the later of two writes wins even when
//! it arrives first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::digest::EntryHash;
use crate::types::Millis;

/// Bytes for remembered deletions; the oldest give way. Part of the replicated behaviour.
const TOMBSTONE_BYTES_MAX: usize = 4 << 20;
/// Counted for each besides its topic.
const TOMBSTONE_BYTES: usize = 128;

/// Who wrote a retained message, and when. All zero where that is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// By the clock of the node that took the PUBLISH, in whichever cluster.
    pub at_ms: Millis,
    /// Checksums of the link it came over (0: none), the client id and the payload.
    link: u32,
    client: u32,
    payload: u32,
}

impl Stamp {
    /// The stamp of one write.
    #[must_use]
    pub fn new(at_ms: Millis, link: Option<&str>, client: &str, payload: &[u8]) -> Self {
        let hash = crc32fast::hash;
        Self {
            at_ms,
            link: hash(link.unwrap_or_default().as_bytes()),
            client: hash(client.as_bytes()),
            payload: hash(payload),
        }
    }

    /// Whether the write came over this link; `None` asks for a local one.
    #[must_use]
    pub fn came_over(&self, link: Option<&str>) -> bool {
        self.link == crc32fast::hash(link.unwrap_or_default().as_bytes())
    }

    /// Whether it is of another payload than this one, and not older than `at_ms`.
    #[must_use]
    pub fn replaces(&self, at_ms: Millis, payload: &[u8]) -> bool {
        self.at_ms >= at_ms && self.payload != crc32fast::hash(payload)
    }

    /// One client's writes arrive in order, whatever its clock does. The payload breaks a tie the same
    /// way in every cluster.
    pub(super) fn supersedes(&self, old: &Self) -> bool {
        (self.link, self.client) == (old.link, old.client)
            || (self.at_ms, self.payload) >= (old.at_ms, old.payload)
    }

    /// 0 without a stamp, so that older snapshots keep their digests.
    pub(super) fn hash(&self, topic: &str) -> u64 {
        if *self == Self::default() {
            0
        } else {
            EntryHash::new(61).text(topic).value(self).finish()
        }
    }
}

/// The latest deletions.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Tombstones {
    pub(super) by_topic: BTreeMap<Arc<str>, Stamp>,
    by_age: BTreeSet<(Millis, Arc<str>)>,
    bytes: usize,
    pub(super) digest: u64,
}

impl Tombstones {
    pub(super) fn insert(&mut self, topic: &Arc<str>, stamp: Stamp) {
        self.remove(topic);
        self.by_topic.insert(topic.clone(), stamp);
        self.by_age.insert((stamp.at_ms, topic.clone()));
        self.bytes += TOMBSTONE_BYTES + topic.len();
        self.digest = self.digest.wrapping_add(stamp.hash(topic));
        while self.bytes > TOMBSTONE_BYTES_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.remove(&oldest);
        }
    }

    pub(super) fn remove(&mut self, topic: &Arc<str>) {
        if let Some(stamp) = self.by_topic.remove(topic) {
            self.by_age.remove(&(stamp.at_ms, topic.clone()));
            self.bytes -= TOMBSTONE_BYTES + topic.len();
            self.digest = self.digest.wrapping_sub(stamp.hash(topic));
        }
    }
}
