//! The messages of a log that wait behind its queue (decision 74).
//!
//! The queue holds only the oldest on-disk messages, its *window*. Each later one takes a bit of memory
//! until it is read back. Messages enter the queue in order, and it is empty only if the tail is.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use roaring::RoaringTreemap;
use spanmq_queue::{Queue, Tier, Usage};
use spanmq_segment::{SegmentError, Spool};

use super::{Log, Window};
use crate::buffer::record::{Buffered, position_of};

/// One read takes at most this many records, and this many bytes.
const READ_MAX: (usize, u64) = (1_024, 256 << 10);

#[derive(Debug)]
pub(super) struct Tail {
    /// The messages whose record numbers give their order.
    pub(super) records: RoaringTreemap,
    usage: Usage,
    /// The last of them that is known to be retained, because their headers lack that flag.
    last_retained: Option<u64>,
    /// The other messages, by position: those that are only in memory, and those written out of order.
    pub(super) others: Queue<Buffered>,
    /// The records of those that are on disk.
    pub(super) other_records: BTreeSet<u64>,
    next: u64,
}

impl Default for Tail {
    fn default() -> Self {
        let (records, usage, other_records) = Default::default();
        Self { records, usage, last_retained: None, others: Queue::new(1), other_records, next: 0 }
    }
}

impl Tail {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.usage.messages + self.others.total().messages == 0
    }

    pub(super) fn usage(&self, tier: Tier) -> Usage {
        self.others.usage(tier) + if tier == Tier::Disk { self.usage } else { Usage::default() }
    }

    pub(super) fn oldest_record(&self) -> Option<u64> {
        self.records.min().into_iter().chain(self.other_records.first().copied()).min()
    }

    pub(super) fn push(&mut self, mut entry: Buffered) {
        match entry.record {
            Some(record) if entry.position == position_of(record) => {
                self.records.insert(record);
                self.last_retained =
                    entry.head.is_retained.then_some(record).or(self.last_retained);
                self.usage = self.usage + Usage { messages: 1, bytes: entry.size };
            }
            record => {
                // Copy the bytes, because they share their allocation with records that leave memory.
                let bytes = entry.bytes.take().filter(|_| record.is_none());
                entry.bytes = bytes.as_deref().map(Bytes::copy_from_slice);
                self.other_records.extend(record);
                self.others.push(self.next, entry);
                self.next += 1;
            }
        }
    }

    pub(super) fn remove_other(&mut self, key: u64) -> Option<Buffered> {
        let entry = self.others.remove(key)?;
        entry.record.inspect(|record| _ = self.other_records.remove(record));
        Some(entry)
    }

    /// Takes the first of the other messages, if it precedes the message in `record`.
    fn take_other_before(&mut self, record: Option<u64>) -> Option<Buffered> {
        let position = self.others.first()?.position;
        let is_before = record.is_none_or(|record| position < position_of(record));
        self.remove_other(self.others.first_sequence().filter(|_| is_before)?)
    }

    /// Returns whether the message in `record` was here.
    fn remove(&mut self, record: u64, bytes: usize) -> bool {
        let was_here = self.records.remove(record);
        if was_here {
            self.usage.messages -= 1;
            // The size of a damaged record is unknown.
            let is_last = self.usage.messages == 0;
            self.usage.bytes = if is_last { 0 } else { self.usage.bytes.saturating_sub(bytes) };
        }
        was_here
    }

    /// Removes the messages in these records, which are read for their sizes.
    pub(super) fn remove_all(
        &mut self,
        spool: &Spool,
        records: &RoaringTreemap,
    ) -> Result<(), SegmentError> {
        let mut left = &self.records & records;
        while let Some(first) = left.min() {
            let read = spool.read_range(first..u64::MAX, READ_MAX.1)?;
            left.remove_range(first..=first + read.len().saturating_sub(1) as u64);
            for (record, bytes) in (first..).zip(read).filter(|(it, _)| records.contains(*it)) {
                self.remove(record, bytes.len());
            }
        }
        Ok(())
    }

    /// Removes the messages among `records` that `is_meant` accepts, and returns their record numbers.
    pub(super) fn remove_among(
        &mut self,
        spool: &Spool,
        records: &Range<u64>,
        is_meant: impl Fn(&Buffered) -> bool,
    ) -> Result<Vec<u64>, SegmentError> {
        let is_among = |entry: &Buffered| entry.record.is_some_and(|it| records.contains(&it));
        let has_others = self.other_records.range(records.start..).next().is_some();
        let others = self.others.iter().take_while(|_| has_others);
        let others = others.filter(|(_, it)| is_among(it) && is_meant(it)).map(|(key, _)| key);
        let others = Vec::from_iter(others).into_iter();
        let mut removed = Vec::from_iter(others.filter_map(|key| self.remove_other(key)?.record));
        let mut from = records.start;
        while let Some(first) = self.first_from(from).filter(|first| *first < records.end) {
            let read = spool.read_range(first..records.end, READ_MAX.1)?;
            from = first + read.len().max(1) as u64;
            for (record, bytes) in (first..).zip(read) {
                let entry = Buffered::read(record, bytes.into(), false).filter(&is_meant);
                removed.extend(entry.filter(|it| self.remove(record, it.size)).map(|_| record));
            }
        }
        Ok(removed)
    }

    fn first_from(&self, record: u64) -> Option<u64> {
        let mut records = self.records.iter();
        records.advance_to(record);
        records.next()
    }
}

impl Log {
    #[inline]
    pub(in crate::buffer) fn has_tail(&self) -> bool {
        !self.tail.is_empty()
    }

    /// Whether the window takes more. Only the messages in the lines of `connections` count at first, so
    /// that other publishers and connections can pass those that do not move.
    pub(in crate::buffer) fn has_room(&self, connections: impl Iterator<Item = usize>) -> bool {
        let (Window { messages, messages_max, .. }, held) =
            (self.window, self.queue.usage(Tier::Disk).messages);
        let in_line = || connections.map(|connection| self.queue.unsent(connection)).sum::<usize>();
        held < messages.max(1) || held < messages_max && in_line() < messages
    }

    /// Moves the next messages from the tail to the queue. Returns whether the tail has shrunk.
    pub(in crate::buffer) fn load(&mut self) -> bool {
        let (count, before) = (self.window.messages.clamp(1, READ_MAX.0), self.next);
        let (first, known) = (self.tail.records.min(), self.records.len());
        while self.next - before < count as u64
            && let Some(entry) = self.tail.take_other_before(first)
        {
            self.enqueue(entry);
        }
        let has_shrunk = self.next > before || first.is_some_and(|it| self.read_tail(it, count));
        if !self.records.range(known.saturating_sub(1)..).is_sorted() {
            self.records.make_contiguous().sort();
        }
        has_shrunk
    }

    fn read_tail(&mut self, first: u64, count: usize) -> bool {
        let Some(spool) = &self.spool else { return false };
        let read = |count: usize| spool.read_range(first..first + count as u64, READ_MAX.1);
        let records = match read(count).or_else(|_| read(1)) {
            Ok(records) if !records.is_empty() => records,
            other => return self.fail_to_read(first, other.err()),
        };
        let is_traced = spanmq_trace::is_on();
        for (record, bytes) in (first..).zip(records) {
            if self.tail.remove(record, bytes.len())
                && let Some(mut entry) = Buffered::read(record, bytes.into(), false)
            {
                while let Some(other) = self.tail.take_other_before(Some(record)) {
                    self.enqueue(other);
                }
                // These flags only cause a look at the message, so they may be set in vain.
                entry.head.is_retained = self.tail.last_retained >= Some(record);
                (entry.head.is_traced, entry.position) = (is_traced, position_of(record));
                self.enqueue(entry);
            }
        }
        true
    }

    /// Drops the message in a damaged record. After any other error, a later read tries it again.
    fn fail_to_read(&mut self, record: u64, error: Option<SegmentError>) -> bool {
        error.iter().for_each(|error| self.note_read_error(error));
        let is_lost = error.is_none_or(|error| error.is_damage());
        if is_lost {
            self.tail.remove(record, 0);
            self.settled.0.push(record);
            self.lost += 1;
        }
        is_lost
    }

    /// Makes sure that the queue has the oldest message.
    pub(super) fn load_front(&mut self) {
        while self.queue.first().is_none() && self.has_tail() && self.load() {}
    }
}
