//! Counts by topic in bounded memory: the Space-Saving algorithm, for two measures at once and with
//! evictions in batches.
//!
//! A topic's true count lies between what was counted since it entered the table and that plus what
//! it may have had before. The gap is at most `1 / KEPT` of the total, so a topic with a larger share
//! of the messages or of the bytes is always in the table.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::Add;

use serde::{Deserialize, Serialize};

/// The size at which the table evicts.
pub(super) const TOPICS_MAX: usize = 4_096;
/// An eviction keeps up to this many topics by messages, and as many by bytes.
pub(super) const KEPT: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Count {
    pub messages: u64,
    pub bytes: u64,
}

impl Count {
    fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            messages: combine(self.messages, other.messages),
            bytes: combine(self.bytes, other.bytes),
        }
    }
}

impl Add for Count {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }
}

/// The bounds of one topic's true count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub min: Count,
    pub max: Count,
}

impl Row {
    fn add(&mut self, min: Count, max: Count) {
        *self = Self { min: self.min + min, max: self.max + max };
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Tally {
    total: Count,
    /// No topic outside `rows` has more than this. Zero until a topic is evicted.
    evicted_max: Count,
    rows: HashMap<Box<str>, Row>,
}

/// The busiest topics of a [`Tally`].
#[derive(Debug)]
pub struct Ranking {
    /// Always exact.
    pub total: Count,
    /// The number of distinct topics, unless some were evicted.
    pub topics: Option<usize>,
    pub rows: Vec<(Box<str>, Row)>,
    /// The total, less what `rows` are known to have.
    pub other: Count,
    /// No topic outside `rows` has more than this.
    pub other_topic_max: Count,
}

impl Tally {
    /// Counts one message.
    pub(super) fn count(&mut self, topic: &str, bytes: u64) {
        let count = Count { messages: 1, bytes };
        self.total = self.total + count;
        if let Some(row) = self.rows.get_mut(topic) {
            return row.add(count, count);
        }
        if self.rows.len() >= TOPICS_MAX {
            self.evict();
        }
        self.rows.insert(topic.into(), Row { min: count, max: self.evicted_max + count });
    }

    /// Evicts the topics that are among the first [`KEPT`] neither by messages nor by bytes.
    fn evict(&mut self) {
        let threshold = |measure: fn(&Row) -> u64| {
            let mut values = Vec::from_iter(self.rows.values().map(measure));
            *values.select_nth_unstable_by_key(KEPT, |it| Reverse(*it)).1
        };
        let (messages, bytes) = (threshold(|it| it.max.messages), threshold(|it| it.max.bytes));
        self.rows.retain(|_, row| {
            let stays = row.max.messages > messages || row.max.bytes > bytes;
            if !stays {
                self.evicted_max = self.evicted_max.zip(row.max, u64::max);
            }
            stays
        });
    }

    /// Adds the tally of another node.
    pub fn merge(&mut self, mut other: Self) {
        let absent = |max| Row { min: Count::default(), max };
        for (topic, row) in &mut self.rows {
            let theirs = other.rows.remove(topic).unwrap_or(absent(other.evicted_max));
            row.add(theirs.min, theirs.max);
        }
        for (topic, row) in other.rows {
            self.rows.insert(topic, Row { max: row.max + self.evicted_max, ..row });
        }
        self.total = self.total + other.total;
        self.evicted_max = self.evicted_max + other.evicted_max;
    }

    /// The first `limit` topics by the `measure` of what they are known to have.
    #[must_use]
    pub fn rank(self, measure: fn(Count) -> u64, limit: usize) -> Ranking {
        let topics = (self.evicted_max.messages == 0).then_some(self.rows.len());
        let mut rows = Vec::from_iter(self.rows);
        rows.sort_unstable_by(|a, b| (measure(b.1.min), &a.0).cmp(&(measure(a.1.min), &b.0)));
        let unlisted = rows.split_off(limit.min(rows.len()));
        let other =
            rows.iter().fold(self.total, |rest, it| rest.zip(it.1.min, u64::saturating_sub));
        let largest = unlisted.iter().fold(self.evicted_max, |max, it| max.zip(it.1.max, u64::max));
        let other_topic_max = largest.zip(other, u64::min);
        Ranking { total: self.total, topics, rows, other, other_topic_max }
    }
}
