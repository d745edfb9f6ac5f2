//! Retained messages: one per topic, with limits on their count and total size (L8).

mod apply;
pub(crate) mod command;
mod listing;
mod message;
mod order;
mod stamps;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use spanmq_topic::{NameTable, TopicName, excess_bytes};

use crate::digest::EntryHash;
use crate::shards::{SHARDS, Shards, shard_of};
use crate::types::{Millis, Revision};
use command::RetainedRef;
pub use listing::RetainedSearch;
pub use message::RetainedMessage;
pub use order::{AHEAD_MAX_MS, CONCURRENT_MS, Timing};
use stamps::Tombstones;
pub use stamps::{Stamp, Writer};

#[derive(Clone, Default)]
pub(crate) struct RetainedShard {
    pub(crate) names: NameTable<RetainedMessage>,
    /// An index of the messages that have an expiry, ordered by expiry time.
    deadlines: BTreeSet<(Millis, Arc<str>)>,
    digest: u64,
}

/// All retained messages.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Retained {
    pub(crate) shards: Shards<RetainedShard>,
    tombstones: Arc<Tombstones>,
    count: u64,
    bytes: u64,
    long_topic_bytes: u64,
}

impl Retained {
    /// Number of retained messages.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Whether there is neither a retained message nor a tombstone.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.count == 0 && self.tombstones.by_topic.is_empty()
    }

    /// Total size of the retained messages in bytes, including their topics.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The sum of the [`excess_bytes`] of the topics, which always stay in memory.
    #[must_use]
    pub fn long_topic_bytes(&self) -> u64 {
        self.long_topic_bytes
    }

    /// The message of one topic.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<&RetainedMessage> {
        self.shards.of(topic).names.get(topic)
    }

    /// One page of the messages that match `filter`. Reads from shard `cursor` (0 for the first
    /// page) until it has at least `limit` messages. Also returns the next cursor, or `None` at the
    /// end. Pages end only at shard boundaries, so a page may exceed `limit` by the matches of one
    /// shard.
    #[must_use]
    pub fn page(
        &self,
        filter: &str,
        cursor: usize,
        limit: usize,
    ) -> (Vec<(TopicName, RetainedMessage)>, Option<usize>) {
        self.page_until(filter, cursor, |found| found >= limit)
    }

    /// Like `page`, but ends the page when `is_enough` returns true for the number of messages
    /// found.
    pub fn page_until(
        &self,
        filter: &str,
        cursor: usize,
        is_enough: impl Fn(usize) -> bool,
    ) -> (Vec<(TopicName, RetainedMessage)>, Option<usize>) {
        let mut page = Vec::new();
        if self.count == 0 {
            return (page, None);
        }
        let wild = filter.contains(['+', '#']);
        let (first, end) = if wild {
            (cursor, SHARDS)
        } else {
            (shard_of(filter).max(cursor), shard_of(filter) + 1)
        };
        for number in first..end {
            let Some(shard) = self.shards.at(number) else { break };
            shard.names.for_each_matching(filter, |topic, message| {
                page.push((topic.clone(), message.clone()));
            });
            if number + 1 < end && is_enough(page.len()) {
                return (page, Some(number + 1));
            }
        }
        (page, None)
    }

    /// All messages of one shard, including those that `#` does not match, and the next shard.
    #[must_use]
    pub fn shard(&self, number: usize) -> (Vec<(TopicName, RetainedMessage)>, Option<usize>) {
        let all = self.shards.at(number).into_iter().flat_map(|shard| shard.names.iter());
        let all = all.map(|(topic, message)| (topic.clone(), message.clone()));
        (all.collect(), number.checked_add(1).filter(|next| *next < SHARDS))
    }

    /// Up to `limit` messages whose expiry has passed, for the leader to propose
    /// [`command::RetainedCommand::Expire`]. `shift` is that of [`RetainedMessage::ends_ms`].
    #[must_use]
    pub fn due(
        &self,
        now_ms: Millis,
        limit: usize,
        shift: fn(Millis) -> Millis,
    ) -> Vec<RetainedRef> {
        let due = self.shards.iter().flat_map(|shard| {
            let passed = shard.deadlines.iter().take_while(|(at, _)| *at <= now_ms);
            let passed = passed.filter_map(|(_, topic)| Some((topic, shard.names.get(topic)?)));
            let ended = passed.filter(|(_, it)| it.has_expired(now_ms, shift));
            ended.map(|(topic, message)| (topic, message.revision))
        });
        let named = |(topic, revision): (&Arc<str>, Revision)| RetainedRef {
            topic: topic.clone(),
            revision,
        };
        due.take(limit).map(named).collect()
    }

    /// The tombstones (recent deletions and expired wills) of the topics that start with `prefix`.
    pub fn deleted<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Arc<str>, Stamp)> {
        let from = self.tombstones.by_topic.range(Arc::<str>::from(prefix)..);
        from.take_while(move |(topic, _)| topic.starts_with(prefix))
            .map(|(topic, stamp)| (topic, *stamp))
    }

    /// The time and origin of a topic's last write or deletion, if they are still known.
    #[must_use]
    pub fn stamp(&self, topic: &str) -> Option<Stamp> {
        self.get(topic)
            .map(|message| message.stamp)
            .or_else(|| self.tombstones.by_topic.get(topic).copied())
    }

    /// Sets the write time and origin of a topic's retained message. If the topic has no message,
    /// records them as those of a deletion (a tombstone).
    pub(crate) fn put_stamp(&mut self, topic: &Arc<str>, stamp: Stamp) {
        match self.get(topic).cloned() {
            Some(message) => drop(self.put(topic, RetainedMessage { stamp, ..message })),
            None => Arc::make_mut(&mut self.tombstones).insert(topic, stamp),
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        self.shards.iter().fold(EntryHash::new(6), |h, shard| h.u64(shard.digest)).finish()
            ^ self.tombstones.digest
    }

    /// Stores a message without checking limits, and returns the one it replaced. Also used to
    /// restore a snapshot.
    pub(crate) fn put(
        &mut self,
        topic: &Arc<str>,
        message: RetainedMessage,
    ) -> Option<RetainedMessage> {
        let Ok(name) = TopicName::new(topic.clone()) else { return None };
        if self.tombstones.by_topic.contains_key(topic) {
            Arc::make_mut(&mut self.tombstones).remove(topic);
        }
        self.count += 1;
        self.long_topic_bytes += excess_bytes(topic.len());
        self.bytes += size(topic, &message);
        let shard = self.shards.of_mut(topic);
        shard.digest = shard.digest.wrapping_add(hash(topic, &message));
        if let Some(at) = message.expiry_at_ms {
            shard.deadlines.insert((at, topic.clone()));
        }
        let new_deadline = message.expiry_at_ms;
        let old = shard.names.insert(name, message)?;
        if let Some(at) = old.expiry_at_ms.filter(|_| old.expiry_at_ms != new_deadline) {
            shard.deadlines.remove(&(at, topic.clone()));
        }
        shard.digest = shard.digest.wrapping_sub(hash(topic, &old));
        self.count -= 1;
        self.long_topic_bytes -= excess_bytes(topic.len());
        self.bytes -= size(topic, &old);
        Some(old)
    }

    fn remove(&mut self, topic: &Arc<str>) -> Option<RetainedMessage> {
        self.get(topic)?;
        let shard = self.shards.of_mut(topic);
        let old = shard.names.remove(topic)?;
        if let Some(at) = old.expiry_at_ms {
            shard.deadlines.remove(&(at, topic.clone()));
        }
        shard.digest = shard.digest.wrapping_sub(hash(topic, &old));
        self.count -= 1;
        self.long_topic_bytes -= excess_bytes(topic.len());
        self.bytes -= size(topic, &old);
        Some(old)
    }

    /// The date of the newest write or deletion in this cluster. Scans all topics.
    pub(crate) fn newest_date_ms(&self) -> Option<Millis> {
        let written = self.shards.iter().flat_map(|it| it.names.iter()).map(|(_, it)| &it.stamp);
        let stamps = written.chain(self.tombstones.by_topic.values());
        stamps.filter(|it| it.came_over(None)).map(|it| it.at_ms).max()
    }
}

fn size(topic: &str, message: &RetainedMessage) -> u64 {
    topic.len() as u64 + message.message.len() as u64
}

fn hash(topic: &str, message: &RetainedMessage) -> u64 {
    message.content_hash ^ message.stamp.hash(topic)
}

/// Compares shards by content, because the trie has no defined order.
impl PartialEq for RetainedShard {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
            && self.deadlines == other.deadlines
            && self.names.len() == other.names.len()
            && self.names.iter().all(|(topic, message)| other.names.get(topic) == Some(message))
    }
}

impl std::fmt::Debug for RetainedShard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.names.iter()).finish()
    }
}
