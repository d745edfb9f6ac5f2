//! Finds the retained messages that differ between two SpanMQ clusters, by digests (decision 49).
//!
//! Both sides order the topics of a filter by a salted hash. The reader asks about ranges of that
//! order. The remote lists a small range, and answers a large one with the digests of its sixteen
//! parts. The reader descends only into the parts that differ from its own. The remote keeps no
//! state between queries. All topics here are named as the reader sees them at the remote.

mod difference;
mod index;
mod search;
#[cfg(test)]
mod tests;

pub use difference::{Difference, Remembered, Step};
pub use search::{Search, Unusable};

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::codec::{decode, encode};
use index::{Index, PARTS, Range};

/// CONNACK user property with which a remote offers to answer digest queries.
pub const DIGEST_OFFER: (&str, &str) = ("spanmq-digest", "1");
/// The user property that turns a SUBSCRIBE into a digest query.
pub const QUERY_PROPERTY: &str = "spanmq-digest-query";
/// The topic of the PUBLISH that carries the answer, ahead of the SUBACK.
pub const ANSWER_TOPIC: &str = "$LINK/digest";

/// A range with at most this many topics is listed instead of divided.
const LISTED_MAX: usize = 16;
/// An answer ends at this size. The reader asks again about the remaining ranges.
const ANSWER_BYTES_MAX: usize = 256 << 10;
/// The CRC-32 of every payload that ends with its own CRC-32, as many binary frames do.
const CRC_RESIDUE: u32 = 0x2144_df1c;

/// What a digest covers of a topic. Properties and write times may differ between equal values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    Deleted,
    /// A checksum of the payload.
    Checksum(u32),
    /// The payload is on disk and has no usable checksum. The number changes with each write.
    Unread(u64),
}

impl Content {
    /// The content of a payload with this CRC-32, unless that says nothing about the payload.
    pub fn of_crc(crc: u32) -> Option<Self> {
        (crc != CRC_RESIDUE).then_some(Self::Checksum(crc))
    }

    pub fn of_payload(payload: &[u8]) -> Self {
        Self::of_crc(crc32fast::hash(payload))
            .unwrap_or_else(|| Self::Checksum(crc32fast::hash(&Sha256::digest(payload))))
    }
}

/// The last write or deletion of a topic on one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub content: Content,
    pub written_ms: u64,
}

impl Version {
    fn is_value(&self) -> bool {
        self.content != Content::Deleted
    }
}

pub type Entry = (Arc<str>, Version);

/// A reader's question about some ranges of one filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// New for each comparison, so that a collision of digests does not persist.
    salt: u64,
    answer_bytes_max: usize,
    ranges: Vec<Range>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Answer {
    /// The number of values that match the whole filter.
    values: usize,
    /// Descriptions of the first ranges of the query, at least one.
    ranges: Vec<Description>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Description {
    Entries(Vec<Entry>),
    Digests([u64; PARTS]),
}

impl Query {
    /// Parses the value of [`QUERY_PROPERTY`].
    pub fn parse(text: &str) -> Option<Self> {
        let query: Self = decode(&BASE64_STANDARD.decode(text).ok()?)?;
        query.ranges.iter().all(|range| range.is_valid()).then_some(query)
    }

    fn text(&self) -> String {
        BASE64_STANDARD.encode(encode(self))
    }

    /// Encodes the answer. `entries` are those of the filter that the reader may see.
    pub fn answer(&self, entries: Vec<Entry>) -> Vec<u8> {
        let values = entries.iter().filter(|(_, version)| version.is_value()).count();
        let index = Index::new(self.salt, entries);
        let (mut ranges, mut bytes) = (Vec::new(), 0);
        for &range in &self.ranges {
            let description = match range.parts() {
                Some(parts) if index.entries(range).len() > LISTED_MAX => {
                    Description::Digests(parts.map(|part| index.digest(part)))
                }
                _ => Description::Entries(index.entries(range).cloned().collect()),
            };
            bytes += encode(&description).len();
            if bytes > self.answer_bytes_max.min(ANSWER_BYTES_MAX) && !ranges.is_empty() {
                break;
            }
            ranges.push(description);
        }
        encode(&Answer { values, ranges })
    }
}
