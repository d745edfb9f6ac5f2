//! `retained = follow`: fetches the retained values of a new subscription from a SpanMQ remote
//! (decision 101).
//!
//! The asker divides a filter's topics into buckets, and sends a checksum of its values in each. The
//! remote answers with all its values in the buckets that differ, page by page, and keeps no state
//! between queries. All topics here are named as they cross the link.

mod queue;
mod reading;
#[cfg(test)]
mod tests;

pub use queue::{Fetch, Queue};
pub use reading::{Reading, Write, takes};

use std::hash::Hasher as _;
use std::num::NonZeroU16;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::codec::{decode, encode};

/// CONNACK user property with which a remote offers to answer queries.
pub const FETCH_OFFER: (&str, &str) = ("spanmq-fetch", "1");
/// The user property that turns a SUBSCRIBE into a query.
pub const QUERY_PROPERTY: &str = "spanmq-fetch-query";
/// The packet ID of that SUBSCRIBE. Its SUBACK says nothing.
pub const PACKET_ID: NonZeroU16 = NonZeroU16::MAX;
/// The topic of the PUBLISH that carries the answer.
pub const ANSWER_TOPIC: &str = "$LINK/retained";

/// The number of filters in one query.
pub const ASKS_MAX: usize = 500;
/// The size of the filters and asks of one query. Its text must fit in a user property.
pub const QUERY_BYTES_MAX: usize = 24 << 10;
const BUCKETS_MAX: usize = 2_048;
/// What an answer with one value needs besides its message.
pub const ANSWER_HEAD_BYTES: usize = BUCKETS_MAX + 128;
/// The limits of [`Query::page_bytes`].
pub const PAGE_BYTES: std::ops::RangeInclusive<usize> = 16 << 10..=512 << 10;
/// What an answer needs for each value or filter besides its message.
const OVERHEAD_BYTES: usize = 16;

/// Stands for a topic in buckets and positions.
pub fn key(topic: &str) -> u64 {
    SipHasher13::new().hash(topic.as_bytes())
}

fn bucket(key: u64, count: usize) -> usize {
    key.checked_rem(count as u64).unwrap_or(0) as usize
}

/// The checksums of `count` buckets, from the key and the payload's CRC-32 of each value.
fn sums(count: usize, values: impl IntoIterator<Item = (u64, Option<u32>)>) -> Vec<u64> {
    let mut sums = vec![0_u64; count];
    for (key, crc) in values {
        let mut hasher = SipHasher13::new_with_keys(key, 0);
        crc.into_iter().for_each(|crc| hasher.write(&crc.to_be_bytes()));
        if let Some(sum) = sums.get_mut(bucket(key, count)) {
            *sum = sum.wrapping_add(hasher.finish());
        }
    }
    sums
}

/// One [`Ask`] for each filter of a SUBSCRIBE.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    pub id: u64,
    /// The answer ends at this size, but not before its first value.
    pub page_bytes: usize,
    /// A larger message is left out.
    pub value_bytes_max: usize,
    /// The signatures of the clusters that wait for the answer.
    pub via: Vec<String>,
    pub asks: Vec<Ask>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    have: Have,
    /// The date of the oldest value that was not copied from the remote. Deletions since then may replace it.
    own_since_ms: Option<u64>,
    /// In a repetition, the first [`Answer::revision`].
    revision: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Have {
    Sums(Vec<u64>),
    /// The buckets that differ, and where the next page begins.
    Rest(Vec<bool>, Position),
}

/// A section of the remote's store, and the lowest key in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Position(usize, u64);

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Answer {
    /// The time against which the remote measures the expiry of its values.
    pub now_ms: u64,
    /// The remote's store was complete up to here. Later writes cross as live messages.
    pub revision: u64,
    /// The parts for the first asks, `None` for one that is refused. There is none if the remote is busy.
    pub parts: Vec<Option<Part>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Part {
    differing: Vec<bool>,
    values: Vec<Value>,
    /// The keys of further values in those buckets, which are left out.
    left_out: Vec<u64>,
    /// Whether the asker must come back: a value may still be in the link's backlog, or on its way to the remote.
    pub is_partial: bool,
    next: Option<Position>,
}

/// A value or deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    /// A message of the link protocol. Its timestamp is the date of the write.
    pub message: Vec<u8>,
    /// Whether the asker's MQTT link has published it, so that its date is that of its arrival.
    pub is_askers: bool,
    /// Whether it comes from a backup, which may be older than the asker's copy.
    pub is_restored: bool,
}

/// A value or deletion that the asker may have.
#[derive(Debug, Clone)]
pub struct Offered<T> {
    pub key: u64,
    pub crc: u32,
    pub date_ms: u64,
    /// 0 for a deletion, and for a fetched copy, which has no live message.
    pub revision: u64,
    /// Whether its live message may still wait to cross, which a copy must not overtake.
    pub is_in_backlog: bool,
    /// `None` for a value that must not cross. The asker then learns only that the topic was not deleted.
    pub stored: Option<T>,
}

/// The part of the remote's store that matches a filter, and that the asker may read.
pub trait Store {
    type Stored;

    /// The entries of a section, and the next section. Section 0 has the deletions, and no other has any.
    fn section(&self, number: usize) -> (Vec<Offered<Self::Stored>>, Option<usize>);

    fn read(&self, stored: Self::Stored) -> Option<Value>;
}

/// What an answer has room for.
#[derive(Debug)]
pub struct Page {
    bytes_left: usize,
    value_bytes_max: usize,
    /// Only the first entry of an answer may exceed the page.
    is_used: bool,
    /// Limits the time that one query takes.
    entries_left: usize,
}

impl Page {
    pub fn is_full(&self) -> bool {
        self.bytes_left == 0 || self.entries_left == 0
    }

    fn spend(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes + OVERHEAD_BYTES);
    }
}

impl Query {
    pub fn parse(text: &str) -> Option<Self> {
        decode(&BASE64_STANDARD.decode(text).ok()?)
    }

    pub fn text(&self) -> String {
        BASE64_STANDARD.encode(encode(self))
    }

    pub fn page(&self) -> Page {
        Page {
            bytes_left: self.page_bytes.clamp(1, *PAGE_BYTES.end()),
            value_bytes_max: self.value_bytes_max.min(8 << 20),
            is_used: false,
            entries_left: 200_000,
        }
    }
}

impl Ask {
    pub fn bytes(&self) -> usize {
        encode(self).len()
    }

    /// Whether it is the first of a fetch.
    pub fn is_first(&self) -> bool {
        matches!(self.have, Have::Sums(_)) && self.revision.is_none()
    }

    /// Answers with as many values as fit on `page`. The store is complete up to `revision`.
    pub fn answer(&self, store: &impl Store, revision: u64, page: &mut Page) -> Part {
        let (differing, Position(first, mut lowest)) = match &self.have {
            Have::Sums(theirs) => (differing(theirs, store, page), Position::default()),
            Have::Rest(differing, at) => (differing.clone(), *at),
        };
        page.spend(differing.len());
        let mut part = Part { differing, ..Part::default() };
        let has_values = part.differing.contains(&true);
        let mut next = Some(if self.own_since_ms.is_some() { first } else { first.max(1) });
        while let Some(number) = next.filter(|it| *it == 0 || has_values) {
            let mut entries;
            (entries, next) = store.section(number);
            entries.retain(|it| it.key >= lowest && self.wants(number, it, &part.differing));
            entries.sort_unstable_by_key(|it| it.key);
            for entry in entries {
                let at = Position(number, entry.key);
                if !part.add(entry, store, self.revision.unwrap_or(revision), page) {
                    page.bytes_left = 0;
                    return Part { next: Some(at), ..part };
                }
            }
            lowest = 0;
        }
        page.is_used = true;
        part
    }

    fn wants<T>(&self, section: usize, entry: &Offered<T>, differing: &[bool]) -> bool {
        match section {
            0 => self.own_since_ms.is_some_and(|since| entry.date_ms >= since),
            _ => differing.get(bucket(entry.key, differing.len())) == Some(&true),
        }
    }
}

fn differing(theirs: &[u64], store: &impl Store, page: &mut Page) -> Vec<bool> {
    let mut next = Some(1);
    let sections = std::iter::from_fn(|| {
        let entries;
        (entries, next) = store.section(next?);
        page.entries_left = page.entries_left.saturating_sub(entries.len() + 1);
        Some(entries)
    });
    let readable = sections.flatten().filter(|it| it.stored.is_some());
    let ours = sums(theirs.len(), readable.map(|it| (it.key, Some(it.crc))));
    ours.iter().zip(theirs).map(|(ours, theirs)| ours != theirs).collect()
}

impl Part {
    /// Returns false if the entry belongs on the next page.
    fn add<S: Store>(
        &mut self,
        entry: Offered<S::Stored>,
        store: &S,
        revision: u64,
        page: &mut Page,
    ) -> bool {
        let has_entry = std::mem::replace(&mut page.is_used, true);
        if has_entry && page.bytes_left == 0 {
            return false;
        }
        let crosses_live = entry.revision > revision;
        self.is_partial |= entry.is_in_backlog && !crosses_live;
        let stored = entry.stored.filter(|_| !crosses_live && !entry.is_in_backlog);
        match stored
            .and_then(|it| store.read(it))
            .filter(|it| it.message.len() <= page.value_bytes_max)
        {
            Some(value) if has_entry && value.message.len() > page.bytes_left => return false,
            Some(value) => {
                page.spend(value.message.len());
                self.values.push(value);
            }
            None => {
                page.spend(0);
                self.left_out.push(entry.key);
            }
        }
        true
    }
}

impl Answer {
    /// The payload of the answer to the query `id`.
    pub fn encode(&self, id: u64) -> Vec<u8> {
        [&id.to_be_bytes()[..], &encode(self)].concat()
    }

    /// Splits a payload into the ID of its query, and the bytes for [`Self::parse`].
    pub fn split(payload: &Bytes) -> Option<(u64, Bytes)> {
        let (id, rest) = payload.split_first_chunk()?;
        Some((u64::from_be_bytes(*id), payload.slice_ref(rest)))
    }

    pub fn parse(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}
