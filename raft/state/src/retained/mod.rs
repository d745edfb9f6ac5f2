//! Retained messages: one per topic, with limits on their count and total size (L8).

pub(crate) mod command;
mod listing;
mod message;
mod order;
mod stamps;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use spanmq_topic::{NameTable, TopicName, check_name, excess_bytes};

use crate::changes::{Changes, Event, StoredWrite};
use crate::cluster::command::Limits;
use crate::digest::EntryHash;
use crate::old_forms::{self, OldRules};
use crate::payload::{MovablePayload, Payload};
use crate::shards::{SHARDS, Shards, shard_of};
use crate::types::{Millis, Opaque, Revision};
use command::{RetainedCommand, RetainedRef, RetainedReply};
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

/// A write or deletion with its date, at a Raft index.
#[derive(Clone, Copy)]
struct Write<'a> {
    index: u64,
    topic: &'a Arc<str>,
    message: &'a Option<Opaque>,
    expiry_at_ms: Option<Millis>,
    stamp: Stamp,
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
    /// [`RetainedCommand::Expire`]. `shift` is that of [`RetainedMessage::ends_ms`].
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

    pub(crate) fn apply(
        &mut self,
        index: u64,
        (limits, old_rules): (&Limits, OldRules),
        command: &RetainedCommand,
        changes: &mut Changes,
    ) -> RetainedReply {
        match command {
            RetainedCommand::Set { topic, message, expiry_at_ms } => {
                let message = RetainedMessage::new(topic, message.clone(), *expiry_at_ms, index);
                self.set(limits, topic, message)
            }
            RetainedCommand::Clear { topic } => self.clear(index, topic),
            &RetainedCommand::Write(old_forms::Write {
                ref topic,
                ref message,
                expiry_at_ms,
                stamp,
                yields,
            }) => {
                if yields
                    && self.stamp(topic).is_some_and(|it| stamp.is_superseded(Timing::Remote, &it))
                {
                    return RetainedReply::Done { revision: index, replaced: 0 };
                }
                note_date(changes, &stamp);
                self.write(limits, Write { index, topic, message, expiry_at_ms, stamp })
            }
            &RetainedCommand::Put {
                ref topic,
                ref message,
                expiry_at_ms,
                stamp,
                writer,
                timing,
            } => {
                let write = Write { index, topic, message, expiry_at_ms, stamp: stamp.by(writer) };
                self.write_in_order((limits, old_rules), write, timing, changes)
            }
            RetainedCommand::Expire { messages } => {
                self.change_each(index, messages, |all, topic, stamp| {
                    all.remove(topic);
                    if !old_rules.forgets_expired_wills && stamp.deletes_at_expiry() {
                        all.put_stamp(topic, stamp);
                    }
                })
            }
            RetainedCommand::Matched { link, messages } => {
                self.change_each(index, messages, |all, topic, it| {
                    all.put_stamp(topic, it.matched(link))
                })
            }
        }
    }

    /// Changes those of `messages` that have not been replaced meanwhile.
    fn change_each(
        &mut self,
        index: u64,
        messages: &[RetainedRef],
        change: impl Fn(&mut Self, &Arc<str>, Stamp),
    ) -> RetainedReply {
        let mut replaced = 0;
        for RetainedRef { topic, revision } in messages {
            if let Some(stamp) =
                self.get(topic).filter(|it| it.revision == *revision).map(|it| it.stamp)
            {
                change(self, topic, stamp);
                replaced += 1;
            }
        }
        RetainedReply::Done { revision: index, replaced }
    }

    /// Applies a dated write, unless the topic has a newer one.
    fn write_in_order(
        &mut self,
        (limits, old_rules): (&Limits, OldRules),
        write: Write<'_>,
        timing: Timing,
        changes: &mut Changes,
    ) -> RetainedReply {
        let (topic, mut stamp) = (write.topic, write.stamp);
        let current = self.stamp(topic).unwrap_or_default();
        if !old_rules.forgets_copies {
            stamp = stamp.after(&current);
            stamp.is_reported = timing == Timing::Remote && stamp.came_over(None);
        }
        let is_superseded = stamp.is_superseded(timing, &current);
        let needs_comparison = !is_superseded && stamp.may_be_outdated(timing, &current);
        let (winner, loser) = if is_superseded { (current, stamp) } else { (stamp, current) };
        let later_ms = winner.date_after(&loser).filter(|_| timing != Timing::Remote);
        let at_ms = match !is_superseded && !old_rules.forgets_copies {
            true => stamp.date_replacing(timing, &current),
            false => winner.at_ms,
        };
        stamp = Stamp { at_ms: later_ms.unwrap_or(at_ms), ..winner };
        let reply = match is_superseded {
            true => RetainedReply::Superseded,
            false => self.write(limits, Write { stamp, ..write }),
        };
        if is_superseded && later_ms.is_some() {
            self.put_stamp(topic, stamp);
        }
        note_date(changes, &stamp);
        let is_contested = is_superseded || later_ms.is_some();
        let has_changed = matches!(reply, RetainedReply::Done { replaced, .. } if replaced > 0 || write.message.is_some());
        if is_contested || has_changed {
            let (topic, at_ms, revision) = (topic.clone(), stamp.at_ms, write.index);
            changes.events.push(Event::Retained(StoredWrite {
                topic,
                at_ms,
                revision,
                is_contested,
                needs_comparison,
            }));
        }
        reply
    }

    fn write(&mut self, limits: &Limits, write: Write<'_>) -> RetainedReply {
        let Write { index, topic, message, expiry_at_ms, stamp } = write;
        if let Some(message) = message {
            let message = RetainedMessage::new(topic, message.clone(), expiry_at_ms, index);
            return self.set(limits, topic, RetainedMessage { stamp, ..message });
        }
        let reply = self.clear(index, topic);
        if reply != RetainedReply::InvalidTopic {
            self.put_stamp(topic, stamp);
        }
        reply
    }

    /// The date of the newest write or deletion in this cluster. Scans all topics.
    pub(crate) fn newest_date_ms(&self) -> Option<Millis> {
        let written = self.shards.iter().flat_map(|it| it.names.iter()).map(|(_, it)| &it.stamp);
        let stamps = written.chain(self.tombstones.by_topic.values());
        stamps.filter(|it| it.came_over(None)).map(|it| it.at_ms).max()
    }

    /// The payload that `command` has just stored at `index`, if it may be moved to disk.
    pub(crate) fn written_by(
        &self,
        index: u64,
        command: &RetainedCommand,
    ) -> Option<MovablePayload> {
        let (RetainedCommand::Set { topic, message, .. }
        | RetainedCommand::Write(old_forms::Write { topic, message: Some(message), .. })
        | RetainedCommand::Put { topic, message: Some(message), .. }) = command
        else {
            return None;
        };
        let stored = Payload::is_movable(message).then(|| self.get(topic))??;
        stored.message.downgrade().filter(|_| stored.revision == index)
    }

    fn clear(&mut self, index: u64, topic: &Arc<str>) -> RetainedReply {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::retained-clear-skipped", |_| {
            RetainedReply::Done { revision: index, replaced: 0 }
        });
        if check_name(topic).is_err() {
            return RetainedReply::InvalidTopic;
        }
        let replaced = u32::from(self.remove(topic).is_some());

        RetainedReply::Done { revision: index, replaced }
    }

    /// Stores a message if the limits allow it. Otherwise the old value stays, and the reply
    /// reports the limit to the publisher (L8).
    fn set(
        &mut self,
        limits: &Limits,
        topic: &Arc<str>,
        message: RetainedMessage,
    ) -> RetainedReply {
        if check_name(topic).is_err() {
            return RetainedReply::InvalidTopic;
        }
        if message.message.len() as u64 > limits.retained_message_max {
            return RetainedReply::TooLarge { limit: limits.retained_message_max };
        }
        if !self.has_space(limits, topic, size(topic, &message)) {
            return RetainedReply::Full { count: self.count, bytes: self.bytes };
        }
        let revision = message.revision;
        let replaced = u32::from(self.put(topic, message).is_some());
        RetainedReply::Done { revision, replaced }
    }

    /// Whether a message fits the count and byte limits. A replacement that is no larger than the
    /// old message always fits; the old one is looked up only when a limit is near.
    fn has_space(&self, limits: &Limits, topic: &str, bytes: u64) -> bool {
        let fits = |freed: u64| self.bytes - freed + bytes <= limits.retained_bytes_max;
        let replaced = || self.get(topic).map(|old| size(topic, old));
        (self.count < limits.retained_count_max && fits(0))
            || replaced().is_some_and(|old| bytes <= old || fits(old))
    }
}

fn size(topic: &str, message: &RetainedMessage) -> u64 {
    topic.len() as u64 + message.message.len() as u64
}

fn note_date(changes: &mut Changes, stamp: &Stamp) {
    if stamp.came_over(None) {
        changes.newest_date_ms = changes.newest_date_ms.max(stamp.at_ms);
    }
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
