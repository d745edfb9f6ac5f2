//! An outbound [`Queue`] with its [`Spool`] on disk. It holds the messages of one traffic class, or
//! that class's backlog from one outage.

pub(super) mod browse;
mod compaction;
mod copies;
mod eviction;
mod lines;
mod outdated;
mod reading;
mod replay;
mod tail;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;
use spanmq_link_protocol::message::Qos;
use spanmq_queue::{Queue, Tier, Usage};
use spanmq_segment::{SegmentError, Spool};

use self::copies::Copies;
use self::eviction::Eviction;
use self::outdated::Outdated;
use self::tail::Tail;
use super::copied::Finished;
use super::latest::Latest;
use super::log_name::{self, LogName, Origin};
use super::record::{Buffered, ENTRY_BYTES, Head, position_of};
use super::{CopiedBatch, Dropped};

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
    pub(super) file_bytes_max: u64,
    /// `run` is a random ID that changes each time the log is opened. `inherited` is the number
    /// that followed the last record on disk when it was opened.
    pub(super) run: u64,
    pub(super) inherited: u64,
    /// The oldest messages. With `latest`, it has all of them.
    pub(super) queue: Queue<Buffered>,
    tail: Tail,
    /// Messages that were dropped while in flight, until they are answered. They may still arrive, so
    /// marks cover them. If the remote acknowledges one, it counts as sent instead of dropped.
    pub(super) dropped_in_flight: BTreeMap<u64, (Head, Dropped)>,
    eviction: Eviction,
    pub(super) window: Window,
    /// The position and the rank of the newest message.
    position: u64,
    rank: u32,
    /// When a read for sending last failed.
    read_failed_at: Option<Instant>,
    /// Counts the messages in the tail that were lost to damage.
    pub(super) lost: u64,
    latest: Option<Latest>,
    /// A sealed log accepts no new messages.
    pub(super) is_sealed: bool,
    next: u64,
    /// For each connection, the backlog that is sent only when no newer message waits.
    deferred: Vec<VecDeque<u64>>,
    /// Record numbers with their sequence numbers, in the order of the files. An element is obsolete if
    /// its message has left the queue or has another record now.
    records: VecDeque<(u64, u64)>,
    /// The records that became obsolete since the send position was saved, and their total size.
    settled: (Vec<u64>, usize),
    outdated: Outdated,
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
    cached_bytes: usize,
}

/// How much a log keeps in memory of its messages on disk.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Window {
    /// The messages in its queue that wait for their turn.
    pub(super) messages: usize,
    /// All messages in its queue, including those that are in flight or stuck.
    pub(super) messages_max: usize,
    pub(super) cache_bytes: usize,
}

/// The result of inserting a message into a log.
pub(super) struct Inserted {
    /// The index of the link connection that can now fetch the inserted message, if any.
    pub(super) connection: Option<usize>,
    /// The sizes of the messages on its topic that it has replaced, because of the `latest` option.
    pub(super) replaced: SmallVec<usize, 2>,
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
            file_bytes_max: u64::MAX,
            run: rand::random(),
            inherited: 0,
            queue: Queue::new(connections),
            tail: Tail::default(),
            dropped_in_flight: BTreeMap::new(),
            eviction: Eviction::default(),
            window: Window::default(),
            position: 0,
            rank: 0,
            read_failed_at: None,
            lost: 0,
            is_sealed: false,
            next: (u64::from(id) << ID_SHIFT) + 1,
            deferred: vec![VecDeque::new(); connections.max(1)],
            records: VecDeque::new(),
            settled: Default::default(),
            outdated: Outdated::default(),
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
        self.queue.first().is_none() && self.tail.is_empty()
    }

    pub(super) fn usage(&self, tier: Tier) -> Usage {
        self.queue.usage(tier) + self.tail.usage(tier)
    }

    pub(super) fn total(&self) -> Usage {
        self.usage(Tier::Memory) + self.usage(Tier::Disk)
    }

    /// With `latest`, the number of topics if there is no memory for another. Otherwise 0.
    pub(super) fn full_topics(&self) -> u64 {
        let topics = self.queue.usage(Tier::Disk).messages;
        if self.is_latest() && topics >= self.window.messages_max { topics as u64 } else { 0 }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let entries = self.queue.total().messages + self.tail.others.total().messages;
        (entries * ENTRY_BYTES + self.usage(Tier::Memory).bytes + self.cached_bytes) as u64
    }

    /// The time by which a message of this log is compared with marks.
    pub(super) fn order_ms(&self, head: Head) -> u64 {
        head.order_ms().max(self.least_order_ms)
    }

    /// The first message that may still reach the remote, with its sequence number.
    pub(super) fn first_pending(&self) -> Option<(u64, Head)> {
        let queued = self.queue.first_sequence().zip(self.queue.first().map(|it| it.head));
        let dropped = self.dropped_in_flight.first_key_value().map(|(at, (head, _))| (*at, *head));
        queued.into_iter().chain(dropped).min_by_key(|(sequence, _)| *sequence)
    }

    /// The place of that message among those of all logs, beginning with its [`Self::order_ms`].
    pub(super) fn front(&self) -> Option<(u64, u64, bool, u16)> {
        let (_, head) = self.first_pending()?;
        Some((self.order_ms(head), head.at_ms, self.is_recovered(), self.id))
    }

    /// Whether `sequence` was assigned by this log.
    pub(super) fn has_numbered(&self, sequence: u64) -> bool {
        sequence >> ID_SHIFT == u64::from(self.id)
    }

    pub(super) fn cached_bytes(&self) -> usize {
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
            self.open()?;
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
        let held = self.usage(Tier::Disk).bytes as u64;
        let Some(spool) = &mut self.spool else { return Ok(0) };
        // The logs of classes come and go, and get small files while they are short.
        let wanted = if self.name.is_some() { held / 8 } else { u64::MAX };
        spool.limit_files_to(wanted.min(self.file_bytes_max));
        let first = match positions {
            Some(positions) => spool.append(&[&[positions], records].concat())? + 1,
            None => spool.append(records)?,
        };
        self.copy(first, records, positions.is_some(), copies);
        Ok(first)
    }

    /// Adds a new message.
    #[inline]
    pub(super) fn insert(&mut self, mut entry: Buffered) -> Inserted {
        self.position = entry.record.map_or(self.position, position_of);
        self.rank = if entry.record.is_some() { 0 } else { self.rank.wrapping_add(1) };
        (entry.position, entry.rank) = (self.position, self.rank);
        if self.is_latest() {
            return self.replace(entry);
        }
        let connections = self.deferred.len();
        let connection =
            if self.has_tail() || entry.record.is_some() && !self.has_room(0..connections) {
                let lane = entry.head.lane;
                self.tail.push(entry);
                (lane % connections as u64) as usize
            } else {
                self.enqueue(entry)
            };
        Inserted { connection: Some(connection), replaced: SmallVec::new() }
    }

    /// Adds a message to a log with `latest`, in the place of an older one on its topic if possible.
    #[inline(never)]
    fn replace(&mut self, mut entry: Buffered) -> Inserted {
        // Copy the bytes, so that a long-queued message does not pin a shared allocation.
        entry.bytes = entry.bytes.as_deref().map(Bytes::copy_from_slice);
        let (mut replaced, mut place) = (SmallVec::new(), None);
        for sequence in
            self.latest.as_ref().map(|it| it.replaced_by(entry.head)).into_iter().flatten()
        {
            let old = self.queue.get(sequence);
            replaced.push(old.map_or(0, |old| old.size));
            // Marks are compared with the first message only, so logical times must stay in order.
            let is_across_mark = old.is_some_and(|it| it.head.logical_ms != entry.head.logical_ms);
            if is_across_mark || self.is_in_flight(sequence) || place.is_some() {
                self.drop_queued(sequence, Dropped::Replaced);
            } else {
                place = Some(sequence);
            }
        }
        let Some(sequence) = place else {
            return Inserted { connection: Some(self.enqueue(entry)), replaced };
        };
        entry.is_parked = self.queue.get(sequence).is_some_and(|old| old.is_parked);
        // The old message must be forgotten first, because both can have the same key in `latest`.
        if let Some(old) = self.queue.get_mut(sequence) {
            let old = Buffered { bytes: old.bytes.take(), ..*old };
            self.forget(&old);
        }
        self.index(sequence, &mut entry);
        self.queue.replace(sequence, entry);
        Inserted { connection: None, replaced }
    }

    /// Appends a message to the queue, and returns the connection that sends it.
    #[inline]
    fn enqueue(&mut self, mut entry: Buffered) -> usize {
        self.index(self.next, &mut entry);
        self.next += 1;
        self.queue.push(self.next - 1, entry)
    }

    /// Indexes a message that enters the queue. Keeps its record in memory only if the cache has room.
    #[inline]
    fn index(&mut self, sequence: u64, entry: &mut Buffered) {
        if let Some(record) = entry.record {
            entry.bytes.take_if(|_| self.cached_bytes + entry.size > self.window.cache_bytes);
            self.cached_bytes += entry.bytes.as_ref().map_or(0, Bytes::len);
            self.records.push_back((record, sequence));
        }
        self.latest.iter_mut().for_each(|latest| latest.add(sequence, entry));
    }

    /// Removes a message, if it is queued.
    #[inline]
    pub(super) fn remove(&mut self, sequence: u64) -> Option<Buffered> {
        let entry = self.queue.remove(sequence)?;
        self.forget(&entry);
        if self.has_tail() {
            self.load_front();
        }
        Some(entry)
    }

    /// Removes a message that has no answer yet. Also returns whether it is in flight.
    fn drop_queued(&mut self, sequence: u64, why: Dropped) -> Option<(Buffered, bool)> {
        let is_in_flight = self.is_in_flight(sequence);
        let entry = self.remove(sequence)?;
        if is_in_flight {
            self.dropped_in_flight.insert(sequence, (entry.head, why));
        }
        Some((entry, is_in_flight))
    }

    fn forget(&mut self, entry: &Buffered) {
        self.latest.iter_mut().for_each(|latest| latest.remove(entry));
        if let Some(record) = entry.record {
            self.settled.0.push(record);
            self.settled.1 += entry.size;
            self.cached_bytes -= entry.bytes.as_ref().map_or(0, Bytes::len);
        }
    }

    /// Saves the send position to disk if enough messages have left the queue since the last save,
    /// or if no on-disk message is left and `MARK_PAUSE` has passed.
    pub(super) fn mark(&mut self) {
        let is_due =
            || self.usage(Tier::Disk).messages == 0 && self.marked_at.elapsed() >= MARK_PAUSE;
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

    /// Compacts the files, and deletes all of them if the log is empty and idle.
    pub(super) fn reclaim(&mut self, mut copies: Option<&mut Vec<CopiedBatch>>) {
        self.has_unstored = self.has_unstored && self.store_wills(copies.as_deref_mut()).is_err();
        self.load_front();
        self.compact(0, copies);
        let is_unused = self.usage(Tier::Disk).messages == 0 && !self.keeps_outdated();
        let Some(spool) = &mut self.spool else { return };
        if is_unused
            && self.marked_at.elapsed() >= SHRINK_AFTER
            && spool.bytes_on_disk() >= SHRINK_FROM_BYTES
        {
            spool.shrink();
        }
    }

    pub(super) fn close(&mut self) {
        self.spool.iter_mut().for_each(Spool::close);
    }

    /// Deletes the log's files.
    pub(super) fn delete(self) -> Option<Finished> {
        if self.spool.is_some() {
            drop(self.spool);
            log_name::delete(&self.dir);
        }
        Some(Finished { name: self.name?, run: self.run, inherited: self.inherited })
    }

    /// Whether an element of `records` is not obsolete.
    fn is_current(&self, (record, sequence): (u64, u64)) -> bool {
        self.queue.get(sequence).is_some_and(|entry| entry.record == Some(record))
    }

    /// The lowest record number that a restart needs.
    fn oldest_record(&mut self) -> u64 {
        self.oldest_queued_record().min(self.outdated.oldest_record().unwrap_or(u64::MAX))
    }

    /// The lowest record number of a message that is still queued, or the end of the log if there
    /// is none.
    fn oldest_queued_record(&mut self) -> u64 {
        while self.records.front().is_some_and(|first| !self.is_current(*first)) {
            self.records.pop_front();
        }
        if self.records.capacity() > 8 * (self.records.len() + 1_024) {
            self.records.shrink_to(2 * self.records.len());
        }
        let oldest = self.records.front().map(|(record, _)| *record);
        let oldest = oldest.into_iter().chain(self.tail.oldest_record()).min();
        oldest.unwrap_or_else(|| self.spool.as_ref().map_or(0, Spool::end))
    }
}
