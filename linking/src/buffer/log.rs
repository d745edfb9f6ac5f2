//! An outbound [`Queue`] with its [`Spool`] on disk. It holds the messages of one traffic class, or
//! that class's backlog from one outage.

mod compaction;
mod copies;
mod replay;

use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;
use spanmq_link_protocol::message::Qos;
use spanmq_queue::{Queue, Tier};
use spanmq_segment::{SegmentError, Spool};

use self::copies::Copies;
use super::CopiedBatch;
use super::latest::Latest;
use super::log_name::{self, LogName, Origin};
use super::record::{Buffered, Head};

/// The send position is saved after this many on-disk messages have been settled (acknowledged,
/// refused or dropped), or after this many of their bytes.
const SETTLED_PER_MARK: (usize, usize) = (64, 256 << 10);
/// Minimum interval between saves of the send position when the log becomes empty. Without it, a
/// link that keeps up would cause an extra disk write every few messages.
const MARK_PAUSE: Duration = Duration::from_millis(20);
/// An empty log that has been idle for this long deletes its files, unless they are this small.
const SHRINK_AFTER: Duration = Duration::from_secs(2);
const SHRINK_FROM_BYTES: u64 = 256 << 10;
/// Bit position of the log's ID within a message's sequence number; the lower bits are a counter.
const ID_SHIFT: u32 = 48;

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
    /// For each connection, the backlog that is sent only when no newer message waits.
    deferred: Vec<VecDeque<u64>>,
    /// Record numbers with their sequence numbers, in the order of the files. An element is obsolete if
    /// its message has left the queue or has another record now.
    records: VecDeque<(u64, u64)>,
    /// For each message that compaction has moved, its place in the order of the queue.
    positions: HashMap<u64, u64>,
    /// The records that became obsolete since the send position was saved, and their total size.
    settled: (Vec<u64>, usize),
    /// Whether compaction has written records that may not be synced yet.
    has_moved: bool,
    copies: Copies,
    /// The log whose recovered messages this one takes, until the buffer is closed.
    pub(super) origin: Option<Origin>,
    /// Whether it takes the lost end of that log, whose earlier messages may be recovered later.
    pub(super) has_lost_end: bool,
    /// No message counts as older than this, because another node has recovered and marked earlier ones.
    least_order_ms: u64,
    /// Whether a will waits in memory, because it could not be written.
    pub(super) has_unstored: bool,
    marked_at: Instant,
    /// Total size of the on-disk messages that are also cached in memory.
    cached_bytes: u64,
}

/// The result of inserting a message into a log.
pub(super) struct Inserted {
    sequence: u64,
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
            deferred: vec![VecDeque::new(); connections.max(1)],
            records: VecDeque::new(),
            positions: HashMap::new(),
            settled: Default::default(),
            has_moved: false,
            copies: Copies::default(),
            origin: None,
            has_lost_end: false,
            least_order_ms: 0,
            has_unstored: false,
            marked_at: Instant::now(),
            cached_bytes: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.spool.is_some()
    }

    pub(super) fn is_latest(&self) -> bool {
        self.latest.is_some()
    }

    pub(super) fn is_recovered(&self) -> bool {
        self.name.as_ref().is_some_and(|name| name.is_recovered)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.first().is_none()
    }

    /// The time by which a message of this log is compared with marks.
    pub(super) fn order_ms(&self, head: Head) -> u64 {
        head.order_ms().max(self.least_order_ms)
    }

    /// The place of the first message among those of all logs, beginning with its [`Self::order_ms`].
    pub(super) fn front(&self) -> Option<(u64, u64, bool, u16)> {
        let head = self.queue.first()?.head;
        Some((self.order_ms(head), head.at_ms, self.is_recovered(), self.id))
    }

    /// Whether `sequence` was assigned by this log.
    pub(super) fn has_numbered(&self, sequence: u64) -> bool {
        sequence >> ID_SHIFT == u64::from(self.id)
    }

    pub(super) fn is_in_flight(&self, sequence: u64) -> bool {
        self.queue.is_sent(sequence) && self.queue.get(sequence).is_some_and(|it| !it.is_parked)
    }

    /// Notes that a message which is out of its connection's line is not in flight.
    pub(super) fn park(&mut self, sequence: u64) {
        self.queue.get_mut(sequence).into_iter().for_each(|entry| entry.is_parked = true);
    }

    /// Returns a message to its place in its connection's line.
    pub(super) fn requeue(&mut self, sequence: u64) {
        self.queue.get_mut(sequence).into_iter().for_each(|entry| entry.is_parked = false);
        self.queue.mark_unsent(sequence);
    }

    /// Puts all messages in line again, for this many connections.
    pub(super) fn rewind(&mut self, connections: usize) {
        self.queue.iter_mut_from(0).for_each(|entry| entry.is_parked = false);
        self.queue.rewind(connections);
        self.deferred = vec![VecDeque::new(); connections.max(1)];
    }

    /// Lets all later messages overtake those that are in line now.
    pub(super) fn defer(&mut self) {
        for connection in 0..self.deferred.len() {
            while let Some(sequence) = self.queue.next_unsent(connection) {
                self.queue.mark_sent(connection);
                self.park(sequence);
                self.deferred[connection].push_back(sequence);
            }
            self.deferred[connection].retain(|sequence| self.queue.get(*sequence).is_some());
            self.deferred[connection].make_contiguous().sort();
        }
    }

    /// The next message in a connection's line.
    pub(super) fn next_unsent(&mut self, connection: usize) -> Option<u64> {
        loop {
            if let Some(sequence) = self.queue.next_unsent(connection) {
                return Some(sequence);
            }
            let sequence = self.deferred.get_mut(connection)?.pop_front()?;
            self.requeue(sequence);
        }
    }

    pub(super) fn cached_bytes(&self) -> u64 {
        self.cached_bytes
    }

    /// The queued messages that a new one with `head` would replace because of `latest`.
    pub(super) fn replaced_by(&self, head: Head) -> impl Iterator<Item = &Buffered> {
        let sequences = self.latest.iter().flat_map(move |latest| latest.replaced_by(head));
        sequences.filter_map(|sequence| self.queue.get(sequence))
    }

    /// Whether, with `latest`, a queued message replaces the recovered one with `head`. A plain message
    /// does not replace a retained one.
    pub(super) fn supersedes(&self, head: Head) -> bool {
        let is_newer = |is_retained| {
            let sequence = self.latest.as_ref().and_then(|it| it.of_topic(head.lane, is_retained));
            sequence.and_then(|it| self.queue.get(it)).is_some_and(|it| it.head.at_ms > head.at_ms)
        };
        is_newer(true) || !head.is_retained && is_newer(false)
    }

    /// Writes all QoS 1 and 2 entries to disk in one append, and sets their record numbers. Also
    /// adds the written records to `copies` for replication.
    pub(super) fn write(
        &mut self,
        entries: &mut [Buffered],
        mut copies: Option<&mut Vec<CopiedBatch>>,
    ) -> Result<(), SegmentError> {
        let durable = |entry: &Buffered| entry.head.qos != Qos::AtMostOnce;
        if !entries.iter().any(durable) {
            return Ok(());
        }
        if self.spool.is_none() {
            self.open(0)?;
        }
        let new = entries.iter().filter(|it| durable(it)).filter_map(|it| it.bytes.as_deref());
        let records: Vec<&[u8]> = new.collect();
        self.compact(2 * records.iter().map(|it| it.len()).sum::<usize>(), copies.as_deref_mut());
        let first = self.append(None, &records, copies)?;
        for (entry, record) in entries.iter_mut().filter(|it| durable(it)).zip(first..) {
            entry.record = Some(record);
        }
        Ok(())
    }

    /// Appends messages to the files and to `copies`, and returns the record number of the first.
    /// `positions` is the record that gives their places in the queue, unless they are new.
    fn append(
        &mut self,
        positions: Option<&[u8]>,
        records: &[&[u8]],
        copies: Option<&mut Vec<CopiedBatch>>,
    ) -> Result<u64, SegmentError> {
        let Some(spool) = &mut self.spool else { return Ok(0) };
        if self.name.is_some() {
            spool.size_files_for(self.queue.usage(Tier::Disk).bytes as u64);
        }
        let first = match positions {
            Some(positions) => spool.append(&[&[positions], records].concat())? + 1,
            None => spool.append(records)?,
        };
        self.copy(first, records, positions.is_some(), copies);
        Ok(first)
    }

    /// Reads an entry's record from the memory cache or from disk.
    pub(super) fn read(&self, entry: &Buffered) -> Result<Option<Bytes>, SegmentError> {
        match (&entry.bytes, self.spool.as_ref().zip(entry.record)) {
            (None, Some((spool, record))) => Ok(spool.read(record)?.map(Bytes::from)),
            (bytes, _) => Ok(bytes.clone()),
        }
    }

    /// The message of an entry, without its header. Logs an error if it cannot be read.
    pub(super) fn payload(&self, entry: &Buffered) -> Option<Bytes> {
        let record = self.read(entry).inspect_err(|error| {
            tracing::error!(error = error as &dyn std::error::Error, "link buffer cannot be read");
        });
        Some(entry.head.payload(record.ok()??))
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
                let is_in_flight = self.is_in_flight(sequence);
                let size = self.queue.get(sequence).map_or(0, |old| old.size);
                replaced.push(Replaced { sequence, size, is_in_flight });
                if is_in_flight || position.is_some() {
                    self.remove(sequence);
                } else {
                    position = Some(sequence);
                }
            }
            if let Some(sequence) = position {
                entry.is_parked = self.queue.get(sequence).is_some_and(|old| old.is_parked);
                if let Some(old) = self.queue.replace(sequence, entry) {
                    self.forget(sequence, &old);
                }
                self.index(sequence);
                return Inserted { sequence, connection: None, replaced };
            }
        }
        let connection = Some(self.queue.push(self.next, entry));
        self.index(self.next);
        self.next += 1;
        Inserted { sequence: self.next - 1, connection, replaced }
    }

    fn index(&mut self, sequence: u64) {
        let Some(entry) = self.queue.get(sequence) else { return };
        self.records.extend(entry.record.map(|record| (record, sequence)));
        self.latest.iter_mut().for_each(|latest| latest.add(sequence, entry));
    }

    /// Removes a message, if it is queued.
    pub(super) fn remove(&mut self, sequence: u64) -> Option<Buffered> {
        let entry = self.queue.remove(sequence)?;
        self.forget(sequence, &entry);
        Some(entry)
    }

    fn forget(&mut self, sequence: u64, entry: &Buffered) {
        self.latest.iter_mut().for_each(|latest| latest.remove(entry));
        if !self.positions.is_empty() {
            self.positions.remove(&sequence);
        }
        if let Some(record) = entry.record {
            self.settled.0.push(record);
            self.settled.1 += entry.size;
            self.cached_bytes -= entry.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        }
    }

    /// Saves the send position to disk if enough messages have left the queue since the last save,
    /// or if no on-disk message is left and `MARK_PAUSE` has passed.
    pub(super) fn mark(&mut self) {
        let is_due =
            || self.queue.usage(Tier::Disk).messages == 0 && self.marked_at.elapsed() >= MARK_PAUSE;
        let (count, bytes) = (self.settled.0.len(), self.settled.1);
        if count >= SETTLED_PER_MARK.0 || bytes >= SETTLED_PER_MARK.1 || (count > 0 && is_due()) {
            self.checkpoint();
        }
    }

    /// Saves the send position and the settled records behind it, and deletes the files whose messages
    /// have all left the queue.
    pub(super) fn checkpoint(&mut self) {
        if self.settled.0.is_empty() {
            return;
        }
        let oldest = self.oldest_record();
        self.settled.0.retain(|record| *record > oldest);
        if let Some(spool) = &mut self.spool {
            if !self.settled.0.is_empty() {
                spool.append_hint(&replay::settled_record(&mut self.settled.0));
                self.copies.settled(&self.settled.0);
            }
            // A power cut must not lose a moved message together with the file that it came from.
            match if self.has_moved { spool.sync_before_trim(oldest) } else { Ok(false) } {
                Ok(is_synced) => {
                    self.has_moved &= !is_synced;
                    spool.trim(oldest);
                }
                Err(error) => tracing::error!(%error, "a link buffer cannot be synced"),
            }
        }
        self.settled.0.clear();
        (self.settled.1, self.marked_at) = (0, Instant::now());
    }

    pub(super) fn limit_files_to(&mut self, bytes: u64) {
        self.spool.iter_mut().for_each(|spool| spool.limit_files_to(bytes));
    }

    /// Compacts the files, and deletes all of them if the log is empty and idle.
    pub(super) fn reclaim(&mut self, mut copies: Option<&mut Vec<CopiedBatch>>) {
        self.has_unstored = self.has_unstored && self.store_wills(copies.as_deref_mut()).is_err();
        self.compact(0, copies);
        let held = self.queue.usage(Tier::Disk);
        let Some(spool) = &mut self.spool else { return };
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

    /// Whether an element of `records` is not obsolete.
    fn is_current(&self, (record, sequence): (u64, u64)) -> bool {
        self.queue.get(sequence).is_some_and(|entry| entry.record == Some(record))
    }

    /// The lowest record number of a message that is still queued, or the end of the log if there
    /// is none.
    fn oldest_record(&mut self) -> u64 {
        while self.records.front().is_some_and(|first| !self.is_current(*first)) {
            self.records.pop_front();
        }
        if self.records.capacity() > 8 * (self.records.len() + 1_024) {
            self.records.shrink_to(2 * self.records.len());
        }
        let oldest = self.records.front().map(|(record, _)| *record);
        oldest.unwrap_or_else(|| self.spool.as_ref().map_or(0, Spool::end))
    }
}
