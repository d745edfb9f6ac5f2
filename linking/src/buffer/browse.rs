//! Lists the messages of a link buffer without taking them. Only their places are collected under the
//! buffer's lock. They are read afterwards, so that neither appends nor fetches wait for the disk.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_clock::corrected_ms;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_segment::SegmentReader;

use super::LinkBuffer;
use super::log::browse::{Bookmark, Listed};
use super::record::{Buffered, decode};

/// Size limit of one read of consecutive records.
const READ_BYTES: u64 = 64 << 10;

/// The last message that was listed of each log, by the log's name.
pub type Bookmarks = BTreeMap<String, Bookmark>;

/// One message of a buffer.
pub struct BufferEntry {
    /// The name of its log.
    pub log: Arc<str>,
    pub bookmark: Bookmark,
    /// Its traffic class, if the link has classes.
    pub class: Option<Arc<str>>,
    pub is_in_flight: bool,
    /// When it was appended, and when it expires, by the expiry clock.
    pub at_ms: u64,
    pub ends_ms: Option<u64>,
    pub(super) encoded: Option<Bytes>,
}

impl BufferEntry {
    /// Decodes the message. `None` if it is unreadable, or its record was deleted since it was listed.
    #[must_use]
    pub fn message(&self) -> Option<MessageRecord> {
        decode(self.encoded.clone()?)
    }
}

/// Yields the listed messages of all logs, oldest first. Blocks on disk I/O.
#[derive(Default)]
pub struct BufferListing {
    /// The number of all messages in the buffer.
    pub messages: usize,
    logs: Vec<Peekable<LogListing>>,
}

impl Iterator for BufferListing {
    type Item = BufferEntry;

    fn next(&mut self) -> Option<BufferEntry> {
        let fronts = self.logs.iter_mut().enumerate();
        let (_, oldest) = fronts.filter_map(|(at, log)| Some((log.peek()?.at_ms, at))).min()?;
        self.logs[oldest].next()
    }
}

struct LogListing {
    name: Arc<str>,
    class: Option<Arc<str>>,
    max_age: Option<Duration>,
    listed: std::vec::IntoIter<Listed>,
    reader: Option<SegmentReader>,
    /// The last records that were read, and the number of the first.
    cached: (u64, Vec<Bytes>),
}

impl LogListing {
    fn cached(&self, record: u64) -> Option<Bytes> {
        let index = usize::try_from(record.checked_sub(self.cached.0)?).ok()?;
        self.cached.1.get(index).cloned()
    }

    /// Reads a record, together with the directly following ones that are listed.
    fn read(&mut self, record: u64) -> Option<Bytes> {
        if let Some(bytes) = self.cached(record) {
            return Some(bytes);
        }
        let later = self.listed.as_slice().iter().filter_map(|it| it.record);
        let run = later.zip(record + 1..).take_while(|(it, expected)| it == expected).count();
        let reader = self.reader.as_ref()?;
        let read = |count: usize| reader.read_range(record, record + count as u64, READ_BYTES);
        let records = read(run + 1).or_else(|_| read(1)).ok()?;
        self.cached = (record, records.into_iter().map(Bytes::from).collect());
        self.cached(record)
    }
}

impl Iterator for LogListing {
    type Item = BufferEntry;

    fn next(&mut self) -> Option<BufferEntry> {
        let Listed { bookmark, is_in_flight, bytes, record } = self.listed.next()?;
        let bytes = bytes.or_else(|| self.read(record?));
        let entry = bytes.and_then(|bytes| Buffered::read(0, bytes, false));
        let head = entry.as_ref().map(|entry| entry.head);
        Some(BufferEntry {
            log: self.name.clone(),
            bookmark,
            class: self.class.clone(),
            is_in_flight,
            at_ms: head.map_or(0, |head| corrected_ms(head.at_ms)),
            ends_ms: head.and_then(|head| head.ends_ms(self.max_age)),
            encoded: entry.and_then(|entry| Some(entry.head.payload(entry.bytes?))),
        })
    }
}

impl LinkBuffer {
    /// Lists the messages that follow `after`. Only the first `limit` of them are sure to have no gap.
    pub(crate) fn list(&self, after: &Bookmarks, limit: usize) -> BufferListing {
        let mut listing = BufferListing::default();
        for class in &self.classes {
            for log in class.logs.iter().filter(|log| !log.is_empty()) {
                let name = log.name.as_ref().map(ToString::to_string).unwrap_or_default();
                let listed = LogListing {
                    listed: log.list(after.get(&name).copied(), limit).into_iter(),
                    name: name.into(),
                    class: (self.classes.len() > 1).then(|| class.name.clone()),
                    max_age: class.max_age(&self.config.max_age),
                    reader: log.reader(),
                    cached: (0, Vec::new()),
                };
                listing.messages += log.total().messages;
                listing.logs.push(listed.peekable());
            }
        }
        listing
    }
}
