//! An outbound [`Queue`] with its [`Spool`] on disk. It holds the messages of one traffic class, or
//! that class's backlog from one outage.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;
use spanmq_link_protocol::message::Qos;
use spanmq_queue::{Queue, Tier};
use spanmq_segment::{Replayed, SegmentError, Spool};

use super::latest::Latest;
use super::log_name::{self, LogName};
use super::record::{Append, Buffered, Head};

/// The send position is saved after this many on-disk messages have been settled (acknowledged,
/// refused or dropped). The position is that of the oldest unsettled message, so a restart also
/// resends all settled messages behind that one.
const SETTLED_PER_MARK: u32 = 64;
/// Minimum interval between saves of the send position when the log becomes empty. Without it, a
/// link that keeps up would cause an extra disk write every few messages.
const MARK_PAUSE: Duration = Duration::from_millis(20);
/// An empty log that has been idle for this long deletes its files, unless they are this small.
const SHRINK_AFTER: Duration = Duration::from_secs(2);
const SHRINK_FROM_BYTES: u64 = 256 << 10;
/// Bit position of the log's ID within a message's sequence number; the lower bits are a counter.
const ID_SHIFT: u32 = 48;
/// In a class with the `latest` option (only the newest message per topic is kept), compaction
/// starts when the files exceed twice the size of the queued records plus this many bytes.
const SLACK_BYTES: u64 = 3 << 20;
/// On-disk overhead per record, rounded up.
const RECORD_BYTES: usize = 32;
/// Target size of a batch of records for replication. The last record may exceed it.
const BATCH_BYTES: usize = 256 << 10;

/// A batch of log records, for replication to other nodes.
#[derive(Debug, Clone)]
pub struct CopiedBatch {
    /// The name of the log. `None` for the log of the default class.
    pub log: Option<Arc<str>>,
    /// A random ID that changes each time the log is opened.
    pub run: u64,
    /// The number of the last record, plus one.
    pub end: u64,
    /// The records, each prefixed with its length.
    pub bytes: Bytes,
    /// The caller must keep this until the batch is replicated. Meanwhile the mirrors keep their
    /// older records, which compaction may have rewritten into this batch.
    pub pending: Arc<()>,
}

#[derive(Debug)]
pub(super) struct Log {
    pub(super) id: u16,
    /// The log's name; `None` for the log of the default class.
    pub(super) name: Option<LogName>,
    dir: PathBuf,
    fsync: bool,
    spool: Option<Spool>,
    /// `run` is a random ID that changes each time the log is opened. `inherited` is the number
    /// that followed the last record on disk when it was opened.
    pub(super) run: u64,
    pub(super) inherited: u64,
    pub(super) queue: Queue<Buffered>,
    latest: Option<Latest>,
    /// A sealed log accepts no new messages.
    pub(super) is_sealed: bool,
    next: u64,
    settled_since_mark: u32,
    marked_at: Instant,
    /// Total size of the on-disk messages that are also cached in memory.
    cached_bytes: u64,
}

/// The result of inserting a message into a log.
pub(super) struct Inserted {
    /// The index of the link connection that can now fetch the inserted message, if any.
    pub(super) connection: Option<usize>,
    pub(super) replaced: SmallVec<[Replaced; 2]>,
}

/// A message that a newer one on its topic has replaced, because of the `latest` option.
pub(super) struct Replaced {
    pub(super) sequence: u64,
    pub(super) size: usize,
    pub(super) is_in_flight: bool,
}

impl Log {
    pub(super) fn new(
        id: u16,
        name: Option<LogName>,
        dir: PathBuf,
        fsync: bool,
        connections: usize,
    ) -> Self {
        Self {
            id,
            latest: name.as_ref().filter(|name| name.is_latest).map(|_| Latest::default()),
            name,
            dir,
            fsync,
            spool: None,
            run: rand::random(),
            inherited: 0,
            queue: Queue::new(connections),
            is_sealed: false,
            next: (u64::from(id) << ID_SHIFT) + 1,
            settled_since_mark: 0,
            marked_at: Instant::now(),
            cached_bytes: 0,
        }
    }

    /// Opens or creates the log's files, and queues the messages in them that are still to be
    /// delivered.
    pub(super) fn open(&mut self, cache_left: u64) -> Result<(), SegmentError> {
        let spool = Spool::open(&self.dir.clone(), self.fsync, |replayed| match replayed {
            Replayed::Message(number, bytes) => {
                match Buffered::read(number, bytes.into(), self.is_latest()) {
                    Some(entry) => _ = self.insert(entry, cache_left),
                    None => tracing::warn!(number, "link buffer holds a record of another version"),
                }
            }
            Replayed::DoneBefore(done) => {
                while let Some((_, sequence)) = self.oldest_on_disk().filter(|it| it.0 < done) {
                    self.remove(sequence);
                }
            }
        })?;
        (self.inherited, self.spool, self.settled_since_mark) = (spool.end(), Some(spool), 0);
        Ok(())
    }

    pub(super) fn is_open(&self) -> bool {
        self.spool.is_some()
    }

    pub(super) fn is_latest(&self) -> bool {
        self.latest.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.first().is_none()
    }

    /// Whether `sequence` was assigned by this log.
    pub(super) fn has_numbered(&self, sequence: u64) -> bool {
        sequence >> ID_SHIFT == u64::from(self.id)
    }

    pub(super) fn cached_bytes(&self) -> u64 {
        self.cached_bytes
    }

    /// The queued messages that a new one with `head` would replace because of `latest`.
    pub(super) fn replaced_by(&self, head: Head) -> impl Iterator<Item = &Buffered> {
        let sequences = self.latest.iter().flat_map(move |latest| latest.replaced_by(head));
        sequences.filter_map(|sequence| self.queue.get(sequence))
    }

    /// Returns what to append for a message that was recovered from a lost node. With `latest`, it
    /// must not replace a newer message.
    pub(super) fn merge_recovered(&self, mut append: Append) -> [Option<Append>; 2] {
        let Some(latest) = &self.latest else { return [Some(append), None] };
        append.head = append.head.with_retain_flag(&append.record);
        let newer = |is_retained| {
            let queued = self.queue.get(latest.of_topic(append.head.lane, is_retained)?)?;
            (queued.head.at_ms > append.head.at_ms).then_some(queued)
        };
        match (newer(true), newer(false)) {
            (None, None) => [Some(append), None],
            // The remote needs the retained value, and then the newer message.
            (None, Some(plain)) if append.head.is_retained => {
                let record = self.read(plain).ok().flatten();
                [
                    Some(append),
                    record.map(|record| Append { head: plain.head, record, class: None }),
                ]
            }
            _ => [None, None],
        }
    }

    /// Writes all QoS 1 and 2 entries to disk in one append, and sets their record numbers. Also
    /// adds the written records to `copies` for replication.
    pub(super) fn write(
        &mut self,
        entries: &mut [Buffered],
        copies: Option<&mut Vec<CopiedBatch>>,
    ) -> Result<(), SegmentError> {
        let durable = |entry: &Buffered| entry.head.qos != Qos::AtMostOnce;
        if !entries.iter().any(durable) {
            return Ok(());
        }
        if self.spool.is_none() {
            self.open(0)?;
        }
        let (oldest, moved) = (self.oldest_record(), self.to_move(entries));
        let Some(spool) = &mut self.spool else { return Ok(()) };
        if self.name.is_some() {
            spool.size_files_for(self.queue.usage(Tier::Disk).bytes as u64);
        }
        let new = entries.iter().filter(|it| durable(it)).filter_map(|it| it.bytes.as_deref());
        let records: Vec<&[u8]> = moved.iter().map(|(_, bytes)| &**bytes).chain(new).collect();
        let first = spool.append(&records)?;
        if let Some(copies) = copies {
            let pending = Arc::default();
            self.latest.iter_mut().for_each(|latest| latest.copying(&pending, oldest));
            copies.extend(self.batches(first, &records, &pending));
        }
        let mut numbers = first..;
        for ((sequence, _), record) in moved.iter().zip(numbers.by_ref()) {
            self.relocate(*sequence, record);
        }
        for (entry, record) in entries.iter_mut().filter(|it| durable(it)).zip(numbers) {
            entry.record = Some(record);
        }
        Ok(())
    }

    /// Selects the records that compaction appends to the log again. If only the newest message per
    /// topic is kept (`latest`), one that is never replaced would prevent the deletion of all later
    /// files. So when the files are mostly garbage, the oldest records are selected, about twice as
    /// many bytes as `new` has.
    fn to_move(&self, new: &[Buffered]) -> Vec<(u64, Bytes)> {
        let (Some(latest), Some(spool)) = (&self.latest, &self.spool) else { return Vec::new() };
        let live = self.queue.usage(Tier::Disk);
        let needed = (live.bytes + live.messages * RECORD_BYTES) as u64;
        if spool.bytes_on_disk() <= 2 * needed + SLACK_BYTES {
            return Vec::new();
        }
        let mut left = 2 * new.iter().map(|entry| entry.size).sum::<usize>();
        let (mut moved, mut seen) = (Vec::new(), HashSet::new());
        for entry in latest.by_record.values().filter_map(|sequence| self.queue.get(*sequence)) {
            // A retained record takes its topic's plain record along. Otherwise it would replace
            // that newer message when the log is read again.
            let on_disk = latest.replaced_by(entry.head).filter_map(|sequence| {
                let entry = self.queue.get(sequence).filter(|it| it.record.is_some())?;
                seen.insert(sequence).then_some((sequence, entry))
            });
            let read: Option<Vec<_>> = on_disk
                .map(|(sequence, entry)| Some((sequence, self.read(entry).ok()??)))
                .collect();
            let Some(read) = read.filter(|_| left > 0) else { break };
            left = left.saturating_sub(read.iter().map(|(_, bytes)| bytes.len()).sum());
            moved.extend(read);
        }
        moved
    }

    fn relocate(&mut self, sequence: u64, record: u64) {
        if let (Some(latest), Some(entry)) = (&mut self.latest, self.queue.get_mut(sequence)) {
            latest.remove(entry);
            entry.record = Some(record);
            latest.add(sequence, entry);
            self.settled_since_mark += 1;
        }
    }

    /// Splits written records, numbered from `first`, into batches for replication.
    fn batches(&self, first: u64, records: &[&[u8]], pending: &Arc<()>) -> Vec<CopiedBatch> {
        let log: Option<Arc<str>> = self.name.as_ref().map(|name| name.to_string().into());
        let (mut batches, mut bytes) = (Vec::new(), Vec::new());
        for (end, record) in (first + 1..).zip(records) {
            bytes.extend((record.len() as u32).to_be_bytes());
            bytes.extend_from_slice(record);
            if bytes.len() >= BATCH_BYTES || end == first + records.len() as u64 {
                let (log, pending) = (log.clone(), pending.clone());
                let bytes = std::mem::take(&mut bytes).into();
                batches.push(CopiedBatch { log, run: self.run, end, bytes, pending });
            }
        }
        batches
    }

    /// Reads an entry's record from the memory cache or from disk.
    pub(super) fn read(&self, entry: &Buffered) -> Result<Option<Bytes>, SegmentError> {
        match (&entry.bytes, self.spool.as_ref().zip(entry.record)) {
            (None, Some((spool, record))) => Ok(spool.read(record)?.map(Bytes::from)),
            (bytes, _) => Ok(bytes.clone()),
        }
    }

    /// Queues an entry. `cache_max` limits the bytes of this log's on-disk records cached in
    /// memory.
    pub(super) fn insert(&mut self, mut entry: Buffered, cache_max: u64) -> Inserted {
        if entry.record.is_some() {
            let cached = self.cached_bytes + entry.size as u64;
            if cached > cache_max {
                entry.bytes = None;
            } else {
                self.cached_bytes = cached;
            }
        }
        let mut replaced = SmallVec::new();
        if let Some(latest) = &self.latest {
            // Copy the bytes, so that a long-queued message does not pin a shared allocation.
            entry.bytes = entry.bytes.as_deref().map(Bytes::copy_from_slice);
            let mut position = None;
            for sequence in latest.replaced_by(entry.head) {
                let is_in_flight = self.queue.is_sent(sequence);
                let size = self.queue.get(sequence).map_or(0, |old| old.size);
                replaced.push(Replaced { sequence, size, is_in_flight });
                if is_in_flight || position.is_some() {
                    self.remove(sequence);
                } else {
                    position = Some(sequence);
                }
            }
            if let Some(sequence) = position {
                if let Some(old) = self.queue.replace(sequence, entry) {
                    self.forget(&old);
                }
                self.index(sequence);
                return Inserted { connection: None, replaced };
            }
        }
        let connection = Some(self.queue.push(self.next, entry));
        self.index(self.next);
        self.next += 1;
        Inserted { connection, replaced }
    }

    fn index(&mut self, sequence: u64) {
        if let Some(latest) = &mut self.latest
            && let Some(entry) = self.queue.get(sequence)
        {
            latest.add(sequence, entry);
        }
    }

    /// Removes a message. Returns its size, or `None` if it was not queued.
    pub(super) fn remove(&mut self, sequence: u64) -> Option<usize> {
        let entry = self.queue.remove(sequence)?;
        Some(self.forget(&entry))
    }

    fn forget(&mut self, entry: &Buffered) -> usize {
        self.latest.iter_mut().for_each(|latest| latest.remove(entry));
        if entry.record.is_some() {
            self.settled_since_mark += 1;
            self.cached_bytes -= entry.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        }
        entry.size
    }

    /// Saves the send position to disk if enough messages have left the queue since the last save,
    /// or if no on-disk message is left and `MARK_PAUSE` has passed.
    pub(super) fn mark(&mut self) {
        let is_due =
            || self.queue.usage(Tier::Disk).messages == 0 && self.marked_at.elapsed() >= MARK_PAUSE;
        if self.settled_since_mark >= SETTLED_PER_MARK || (self.settled_since_mark > 0 && is_due())
        {
            self.checkpoint();
        }
    }

    /// Saves the send position to disk, and deletes the files whose messages have all left the
    /// queue.
    pub(super) fn checkpoint(&mut self) {
        if self.settled_since_mark > 0 {
            (self.settled_since_mark, self.marked_at) = (0, Instant::now());
            let oldest = self.oldest_record();
            self.spool.iter_mut().for_each(|spool| spool.trim(oldest));
        }
    }

    /// Limits the size of new files, and deletes all files if the log is empty and idle. The log
    /// of a class sizes its files itself.
    pub(super) fn reclaim(&mut self, file_bytes: u64) {
        let held = self.queue.usage(Tier::Disk);
        let Some(spool) = &mut self.spool else { return };
        if self.name.is_none() {
            spool.limit_files_to(file_bytes);
        }
        if held.messages == 0
            && self.marked_at.elapsed() >= SHRINK_AFTER
            && spool.bytes_on_disk() >= SHRINK_FROM_BYTES
        {
            spool.shrink();
        }
    }

    pub(super) fn close(&mut self) {
        self.spool.iter_mut().for_each(Spool::close);
    }

    /// Deletes the log's files, and returns its name.
    pub(super) fn delete(self) -> Option<LogName> {
        if self.spool.is_some() {
            drop(self.spool);
            log_name::delete(&self.dir);
        }
        self.name
    }

    /// The record number and the sequence number of the oldest on-disk message that is still
    /// queued.
    fn oldest_on_disk(&mut self) -> Option<(u64, u64)> {
        match &self.latest {
            Some(latest) => latest.by_record.first_key_value().map(|(record, at)| (*record, *at)),
            None => self.queue.oldest(Tier::Disk).and_then(|(at, entry)| Some((entry.record?, at))),
        }
    }

    /// The lowest record number of a message that is still queued, or the end of the log if there
    /// is none.
    fn oldest_record(&mut self) -> u64 {
        let oldest = self.oldest_on_disk().map(|(record, _)| record);
        oldest.unwrap_or_else(|| self.spool.as_ref().map_or(0, Spool::end))
    }

    /// The lowest record number whose copy on other nodes is still needed.
    pub(super) fn oldest_needed_copy(&mut self) -> u64 {
        let held = self.latest.as_mut().and_then(Latest::oldest_needed_copy);
        held.unwrap_or_else(|| self.oldest_record())
    }
}
