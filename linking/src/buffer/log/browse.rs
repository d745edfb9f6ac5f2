//! Lists the messages of a log in their order, without changing it and without I/O.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_queue::Queue;
use spanmq_segment::{SegmentReader, Spool};

use super::{ID_SHIFT, Log};
use crate::buffer::record::{Buffered, position_of};

/// The place of a message in its log: its position and its rank. It stays the same when the message
/// enters the window or is written again, and remains usable after the message has left.
///
/// In a log with `latest`, a message takes the place of an older one, so its number is used instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark(pub u64, pub u32);

impl Bookmark {
    fn precedes(self, entry: &Buffered) -> bool {
        let Self(position, rank) = self;
        position < entry.position
            || position == entry.position && entry.rank.wrapping_sub(rank).cast_signed() > 0
    }
}

/// Where to find one message.
pub(in crate::buffer) struct Listed {
    pub(in crate::buffer) bookmark: Bookmark,
    pub(in crate::buffer) is_in_flight: bool,
    /// Its record, if that is in memory.
    pub(in crate::buffer) bytes: Option<Bytes>,
    pub(in crate::buffer) record: Option<u64>,
}

impl Listed {
    fn of(entry: &Buffered, is_in_flight: bool) -> Self {
        let bookmark = Bookmark(entry.position, entry.rank);
        Self { bookmark, is_in_flight, bytes: entry.bytes.clone(), record: entry.record }
    }

    fn on_disk(record: u64) -> Self {
        let bookmark = Bookmark(position_of(record), 0);
        Self { bookmark, is_in_flight: false, bytes: None, record: Some(record) }
    }
}

fn following(
    queue: &Queue<Buffered>,
    after: Option<Bookmark>,
) -> impl Iterator<Item = (u64, &Buffered)> {
    queue.numbered_from(after.map_or(0, |after| queue.boundary(|entry| after.precedes(entry))))
}

impl Log {
    /// The first `limit` messages that follow `after`.
    pub(in crate::buffer) fn list(&self, after: Option<Bookmark>, limit: usize) -> Vec<Listed> {
        let queued =
            |(sequence, entry): (u64, &Buffered)| Listed::of(entry, self.is_in_flight(sequence));
        if self.is_latest() {
            let base = u64::from(self.id) << ID_SHIFT;
            let from = after.map_or(0, |it| it.0.saturating_add(base + 1));
            let numbered = |(sequence, entry): (u64, &Buffered)| Listed {
                bookmark: Bookmark(sequence - base, 0),
                ..queued((sequence, entry))
            };
            return self.queue.numbered_from(from).take(limit).map(numbered).collect();
        }
        let mut listed = Vec::from_iter(following(&self.queue, after).take(limit).map(queued));
        let (window, left) = (listed.len(), limit - listed.len());
        let mut records = self.tail.records.iter();
        // The position of a record is its number plus one.
        records.advance_to(after.map_or(0, |it| it.0));
        listed.extend(records.take(left).map(Listed::on_disk));
        let others = following(&self.tail.others, after).take(left);
        listed.extend(others.map(|(_, entry)| Listed::of(entry, false)));
        // The sort is stable, so a record stays before the other messages of its position.
        listed[window..].sort_by_key(|it| it.bookmark.0);
        listed.truncate(limit);
        listed
    }

    pub(in crate::buffer) fn reader(&self) -> Option<SegmentReader> {
        self.spool.as_ref().map(Spool::reader)
    }
}
