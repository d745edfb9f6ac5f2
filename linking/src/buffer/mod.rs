//! Messages that wait for one remote, on this node.
//!
//! One queue in the order of publishing, one cursor per forwarding connection: a publisher's lane
//! belongs to exactly one connection, so its order is kept (W-31), and changing the number of
//! connections only deals the lanes out again (C-15). Messages of QoS 1 and 2 are in a segment
//! log before they are acknowledged, unless the mode is `memory`; QoS 0 lives in memory.
//!
//! *Limits*: bytes in memory and on disk, age, by the link's `buffer`; what is dropped is counted
//! by reason.

mod copied;
mod entries;
mod record;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::{HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use spanmq_link_protocol::config::{BufferConfig, BufferMode, Overflow};
use spanmq_link_protocol::forward::{Item, LATE, Pace};
use spanmq_link_protocol::message::Qos;
use spanmq_segment::{SegmentError, SegmentLog, SegmentOptions};

pub use copied::{BufferProgress, CopiedBatch};
use entries::Entries;
pub(crate) use record::{Append, Appends, Head};
use record::{Entry, MARK, Record};
pub(crate) use stats::BufferStats;

/// Settled messages on disk between two marks: at most so many are sent twice after a kill -9, which
/// the remote's window of message ids covers (W-44).
const SETTLED_PER_MARK: u32 = 64;
/// Bytes after which a fetch ends.
const FETCHED_BYTES_MAX: usize = 256 * 1024;
/// Shortest pause between two marks of fewer: one for each time that the buffer becomes empty would
/// be a write for every few messages of a link that keeps up.
const MARK_PAUSE: Duration = Duration::from_millis(20);

/// What became of an appended message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Appended {
    Held,
    /// `drop_newest`, or QoS 0 without room: gone and counted; the publisher is acknowledged.
    Dropped,
    /// `reject_qos1`, or the disk refused: the publisher gets 0x97.
    Rejected,
}

/// The buffer of one link on this node.
#[derive(Debug)]
pub(crate) struct LinkBuffer {
    dir: PathBuf,
    /// Every append is on disk, not only with the operating system (`durability = local-fsync`).
    fsync: bool,
    config: BufferConfig,
    log: Option<SegmentLog>,
    /// Names this opening of the log, which ended before record `inherited` then.
    run: u64,
    inherited: u64,
    /// In order of publishing.
    entries: Entries,
    /// By forwarding connection: not fetched yet, in order.
    queues: Vec<VecDeque<u64>>,
    /// Grows when the lanes are dealt out again; connections of before get nothing more.
    generation: u64,
    next: u64,
    /// Dropped for lack of room while a connection had them: when they arrive after all, they
    /// count as sent and not as dropped.
    dropped_on_the_way: HashSet<u64>,
    settled_since_mark: u32,
    marked_at: Instant,
    pace: Pace,
    volatile_bytes: u64,
    /// Payloads kept in memory although they are on disk.
    cached_bytes: u64,
    stats: BufferStats,
}

impl LinkBuffer {
    /// Opens the buffer in `dir` and takes back what it held.
    ///
    /// # Errors
    /// When the folder or a file cannot be used; damage in the middle of a file is named, not cut.
    pub(crate) fn open(
        dir: &Path,
        config: BufferConfig,
        connections: usize,
        fsync: bool,
    ) -> Result<Self, SegmentError> {
        let mut buffer = Self {
            dir: dir.to_owned(),
            fsync,
            generation: 0,
            dropped_on_the_way: HashSet::new(),
            volatile_bytes: 0,
            cached_bytes: 0,
            log: None,
            run: rand::random(),
            inherited: 0,
            entries: Entries::default(),
            queues: vec![VecDeque::new(); connections.max(1)],
            next: 1,
            settled_since_mark: 0,
            marked_at: Instant::now(),
            pace: Pace::default(),
            stats: BufferStats::default(),
            config,
        };
        if buffer.config.mode == BufferMode::Disk || dir.exists() {
            buffer.open_log()?;
        }
        Ok(buffer)
    }

    fn open_log(&mut self) -> Result<(), SegmentError> {
        let (log, report) = SegmentLog::open(&self.dir, SegmentOptions::default())?;
        if let Some(tail) = report.torn {
            tracing::warn!(?tail, dir = %self.dir.display(), "link buffer ended in a torn record");
        }
        self.restore(log)
    }

    fn restore(&mut self, log: SegmentLog) -> Result<(), SegmentError> {
        for record in log.iter_from(log.first()) {
            let (number, bytes) = record?;
            if bytes.is_empty() {
                // A record that was lost to damage; `spanmq repair` left its place.
                continue;
            }
            match Record::read(bytes.into()) {
                Some(Record::Message(entry)) => {
                    self.insert(Entry { record: Some(number), ..entry })
                }
                Some(Record::Mark { below }) => self.forget_below(below),
                None => tracing::warn!(number, "link buffer holds a record of another version"),
            }
        }
        self.inherited = log.next();
        self.log = Some(log);
        self.deal(self.queues.len());
        Ok(())
    }

    fn forget_below(&mut self, below: u64) {
        while let Some((sequence, entry)) = self.entries.oldest(true)
            && entry.record < Some(below)
        {
            self.remove(sequence);
        }
    }

    /// Deals all lanes out again to `connections`; everything counts as not fetched. Gives the
    /// generation that the new connections name.
    pub(crate) fn deal(&mut self, connections: usize) -> u64 {
        self.queues = vec![VecDeque::new(); connections.max(1)];
        self.dropped_on_the_way.clear();
        self.generation += 1;
        for (sequence, entry) in self.entries.iter_mut() {
            entry.fetched = false;
            let queue = lane_of(entry.head.lane, self.queues.len());
            if let Some(queue) = self.queues.get_mut(queue) {
                queue.push_back(sequence);
            }
        }
        self.generation
    }

    /// Limits, policy and mode from now on. What is in memory stays there.
    pub(crate) fn configure(&mut self, config: BufferConfig) {
        self.config = config;
        if self.config.mode == BufferMode::Disk
            && self.log.is_none()
            && let Err(error) = self.open_log()
        {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, dir = %self.dir.display(), "a link buffer cannot go to disk");
        }
    }

    /// Lets go of files and messages; returns the counters, the messages counted as dropped.
    pub(crate) fn close(&mut self) -> BufferStats {
        self.log = None;
        self.generation += 1;
        self.stats.dropped_other += self.stats.messages;
        self.entries.clear();
        self.queues.iter_mut().for_each(VecDeque::clear);
        let counters = std::mem::take(&mut self.stats);
        BufferStats { messages: 0, bytes: 0, disk_bytes: 0, oldest_at_ms: None, ..counters }
    }

    /// Counters begin anew; gauges stay.
    pub(crate) fn reset(&mut self) {
        let BufferStats { messages, bytes, disk_bytes, .. } = self.stats;
        self.stats = BufferStats { messages, bytes, disk_bytes, ..BufferStats::default() };
    }

    /// Appends in order; one write for the whole batch. Gives the outcome of each and the
    /// connections that have something to fetch, and adds what went to disk to `copies`.
    pub(crate) fn append(
        &mut self,
        batch: Vec<Append>,
        copies: Option<&mut Vec<CopiedBatch>>,
    ) -> (Vec<Appended>, Vec<usize>) {
        let mut outcomes = Vec::with_capacity(batch.len());
        let mut accepted = Vec::with_capacity(batch.len());
        for append in batch {
            let entry = self.admit(append);
            outcomes.push(entry.as_ref().map_or_else(|refusal| *refusal, |_| Appended::Held));
            accepted.extend(entry);
        }
        if let Err(error) = self.write(&mut accepted, copies) {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, "a link buffer cannot be written");
            self.stats.rejected += accepted.len() as u64;
            let failed = |o| if o == Appended::Held { Appended::Rejected } else { o };
            return (outcomes.into_iter().map(failed).collect(), Vec::new());
        }
        let mut wake = Vec::new();
        self.pace.came(Instant::now(), accepted.len(), self.config.replay_rate);
        for entry in accepted {
            let queue = lane_of(entry.head.lane, self.queues.len());
            if !wake.contains(&queue) {
                wake.push(queue);
            }
            self.insert(entry);
        }
        (outcomes, wake)
    }

    /// Applies the overflow policy to one message.
    fn admit(&mut self, append: Append) -> Result<Entry, Appended> {
        let on_disk = self.config.mode == BufferMode::Disk && append.head.qos != Qos::AtMostOnce;
        let size = append.record.len();
        while self.is_full(size, on_disk) {
            let oldest = self.entries.oldest(on_disk).map(|(sequence, _)| sequence);
            match (self.config.overflow, oldest) {
                (Overflow::DropOldest, Some(oldest)) => self.drop_for_room(oldest),
                (Overflow::RejectQos1, _) if append.head.qos != Qos::AtMostOnce => {
                    self.stats.rejected += 1;
                    return Err(Appended::Rejected);
                }
                _ => {
                    self.stats.dropped_queue_full += 1;
                    return Err(Appended::Dropped);
                }
            }
        }
        let Append { head, record } = append;
        Ok(Entry { head, size, bytes: Some(record), record: None, fetched: false })
    }

    fn is_full(&self, size: usize, on_disk: bool) -> bool {
        let size = size as u64;
        if on_disk {
            self.stats.disk_bytes + size > self.config.disk_max_bytes.as_bytes()
        } else {
            self.volatile_bytes + size > self.memory_share()
        }
    }

    /// In mode `disk` half of the memory holds copies of what is on disk, so that a flood of QoS 0
    /// never pushes out a message that was acknowledged to its publisher.
    fn memory_share(&self) -> u64 {
        let all = self.config.memory_max_bytes.as_bytes();
        if self.config.mode == BufferMode::Disk { all / 2 } else { all }
    }

    fn drop_for_room(&mut self, sequence: u64) {
        if self.entries.get(sequence).is_some_and(|entry| entry.fetched) {
            self.dropped_on_the_way.insert(sequence);
        }
        self.stats.dropped_queue_full += 1;
        self.settled_since_mark += u32::from(self.remove(sequence));
        self.mark();
    }

    /// One write for all messages of the batch that belong on disk.
    fn write(
        &mut self,
        entries: &mut [Entry],
        copies: Option<&mut Vec<CopiedBatch>>,
    ) -> Result<(), SegmentError> {
        let (Some(log), BufferMode::Disk) = (&mut self.log, self.config.mode) else {
            return Ok(());
        };
        let durable = |e: &Entry| e.head.qos != Qos::AtMostOnce;
        let records: Vec<&[u8]> =
            entries.iter().filter(|e| durable(e)).filter_map(|e| e.bytes.as_deref()).collect();
        if records.is_empty() {
            return Ok(());
        }
        let first = log.append_batch(&records)?;
        if self.fsync {
            log.sync()?;
        }
        if let Some(copies) = copies {
            copies.extend(copied::batches(self.run, first, &records));
        }
        for (entry, record) in entries.iter_mut().filter(|e| durable(e)).zip(first..) {
            entry.record = Some(record);
        }
        Ok(())
    }

    fn insert(&mut self, mut entry: Entry) {
        let size = entry.size as u64;
        self.stats.messages += 1;
        self.stats.bytes += size;
        if entry.record.is_some() {
            self.stats.disk_bytes += size;
            if self.cached_bytes + size > self.config.memory_max_bytes.as_bytes() / 2 {
                entry.bytes = None;
            } else {
                self.cached_bytes += size;
            }
        } else {
            self.volatile_bytes += size;
        }
        let queue = lane_of(entry.head.lane, self.queues.len());
        if let Some(queue) = self.queues.get_mut(queue) {
            queue.push_back(self.next);
        }
        self.entries.push(self.next, entry);
        self.next += 1;
    }

    /// True: it was on disk too.
    fn remove(&mut self, sequence: u64) -> bool {
        let Some(entry) = self.entries.remove(sequence) else { return false };
        let size = entry.size as u64;
        self.stats.messages -= 1;
        self.stats.bytes -= size;
        if entry.record.is_none() {
            self.volatile_bytes -= size;
            return false;
        }
        self.stats.disk_bytes -= size;
        self.cached_bytes -= if entry.bytes.is_some() { size } else { 0 };
        true
    }

    /// Up to `count` messages that connection `queue` of `generation` has not fetched yet, fewer when they
    /// are large: what a connection has fetched is in memory, whatever the remote reads. None: what has
    /// waited goes on a little later.
    pub(crate) fn fetch(
        &mut self,
        generation: u64,
        queue: usize,
        count: usize,
        now: Instant,
    ) -> Option<Vec<Item>> {
        let mut items = Vec::new();
        if generation != self.generation {
            return Some(items);
        }
        let (now_ms, mut bytes) = (now_ms(), 0);
        let has_waited =
            |entry: &Entry| Duration::from_millis(now_ms.saturating_sub(entry.head.at_ms)) >= LATE;
        let max_age = self.config.max_age.as_duration();
        // What has expired does not cross, and must not hold up what follows.
        let is_paced = |entry: &Entry| {
            has_waited(entry) && entry.head.ends_ms(max_age).is_none_or(|ends| ends > now_ms)
        };
        // Where the oldest has not waited, none has.
        let any_has = self.entries.first().is_some_and(has_waited);
        while items.len() < count && bytes < FETCHED_BYTES_MAX {
            let Some(queue) = self.queues.get_mut(queue) else { break };
            let Some(sequence) = queue.front().copied() else { break };
            if any_has
                && self.entries.get(sequence).is_some_and(is_paced)
                && !self.pace.lets_out(now, self.config.replay_rate)
            {
                return Some(items).filter(|items| !items.is_empty());
            }
            queue.pop_front();
            match self.item(sequence, now, now_ms) {
                Some(item) => {
                    bytes += item.payload.len();
                    items.push(item);
                }
                None => continue,
            }
        }
        Some(items)
    }

    fn item(&mut self, sequence: u64, now: Instant, now_ms: u64) -> Option<Item> {
        let entry = self.entries.get_mut(sequence)?;
        entry.fetched = true;
        let entry = &*entry;
        let head = entry.head;
        let payload = match &entry.bytes {
            Some(record) => head.payload(record),
            None => match self.log.as_ref()?.read(entry.record?) {
                Ok(Some(record)) => head.payload(&record.into()),
                Ok(None) => return None,
                Err(error) => {
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "link buffer cannot be read"
                    );
                    self.stats.dropped_other += 1;
                    self.remove(sequence);
                    return None;
                }
            },
        };
        let ends_ms = head.ends_ms(self.config.max_age.as_duration());
        let expires_at =
            ends_ms.map(|ends| now + Duration::from_millis(ends.saturating_sub(now_ms)));
        Some(Item { seq: sequence, qos: head.qos, payload, expires_at })
    }

    /// These messages are done: sent and acknowledged, refused, or (true) expired.
    pub(crate) fn settle(&mut self, done: &[(u64, bool)]) {
        for &(sequence, expired) in done {
            if !self.dropped_on_the_way.is_empty() && self.dropped_on_the_way.remove(&sequence) {
                self.stats.dropped_queue_full = self.stats.dropped_queue_full.saturating_sub(1);
            }
            self.stats.dropped_expired += u64::from(expired);
            self.settled_since_mark += u32::from(self.remove(sequence));
        }
        self.mark();
    }

    /// One mark for all that was settled since the last, when it is time for it.
    fn mark(&mut self) {
        let is_due = || self.stats.disk_bytes == 0 && self.marked_at.elapsed() >= MARK_PAUSE;
        if self.settled_since_mark >= SETTLED_PER_MARK || (self.settled_since_mark > 0 && is_due())
        {
            self.trim_log();
        }
    }

    /// The mark for the rest; called every second, and at the end.
    pub(crate) fn rest(&mut self) {
        if self.settled_since_mark > 0 {
            self.trim_log();
        }
    }

    /// The node stops: whatever is missing of the files at the next start is damage.
    pub(crate) fn finish(&mut self) {
        self.rest();
        if let Some(Err(error)) = self.log.as_mut().map(SegmentLog::close) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, dir = %self.dir.display(), "the end of a link buffer could not be noted");
        }
    }

    /// Marks what is done and frees the files that hold nothing else.
    fn trim_log(&mut self) {
        (self.settled_since_mark, self.marked_at) = (0, Instant::now());
        let Some(log) = &mut self.log else { return };
        let oldest = self.entries.oldest(true).and_then(|(_, entry)| entry.record);
        let below = oldest.unwrap_or_else(|| log.next());
        if below <= log.first() {
            return;
        }
        let mut mark = vec![MARK];
        mark.extend_from_slice(&below.to_be_bytes());
        let trimmed = log.append(&mark).and_then(|_| log.purge_before(below));
        if let Err(error) = trimmed {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "a link buffer cannot be trimmed; messages may be sent twice");
        }
    }

    pub(crate) fn stats(&self) -> BufferStats {
        let oldest_at_ms = self.entries.first().map(|entry| entry.head.at_ms);
        BufferStats { oldest_at_ms, ..self.stats }
    }
}

/// The connection that serves a lane.
fn lane_of(lane: u64, connections: usize) -> usize {
    usize::try_from(lane % connections.max(1) as u64).unwrap_or(0)
}

pub(crate) fn now_ms() -> u64 {
    spanmq_clock::wall_ms()
}
