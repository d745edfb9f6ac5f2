//! Messages that wait for one remote, on this node.
//!
//! An outbound [`Queue`] with the limits, expiry and replay rate of a link. Messages of QoS 1 and 2 are
//! in its [`Spool`] before they are acknowledged, unless the mode is `memory`. QoS 0 stays in memory.
//!
//! *Limits*: bytes in memory and on disk, age, by the link's `buffer`; what is dropped is counted
//! by reason.

mod copied;

mod record;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use spanmq_clock::wall_ms;
use spanmq_link_protocol::config::{BufferConfig, BufferMode, Overflow};
use spanmq_link_protocol::forward::{Item, LATE, Pace};
use spanmq_link_protocol::message::Qos;
use spanmq_queue::{Admission, Outcome, Queue, REJECTED, Tier, Usage};
use spanmq_segment::{Replayed, SegmentError, Spool};

pub use copied::{BufferProgress, CopiedBatch};

use record::Buffered;
pub(crate) use record::{Append, Appends, Head};
pub use stats::BufferStats;

/// Settled messages on disk between two marks: at most so many are sent twice after a kill -9, which
/// the remote's window of message ids covers (W-44).
const SETTLED_PER_MARK: u32 = 64;
/// Bytes after which a fetch ends: what a connection has fetched is in memory, whatever the remote reads.
const FETCHED_BYTES_MAX: usize = 256 * 1024;
/// Shortest pause between two marks of fewer: one for each time that the buffer becomes empty would
/// be a write for every few messages of a link that keeps up.
const MARK_PAUSE: Duration = Duration::from_millis(20);

/// The buffer of one link on this node.
#[derive(Debug)]
pub(crate) struct LinkBuffer {
    dir: PathBuf,
    /// Every append is on disk, not only with the operating system (`durability = local-fsync`).
    fsync: bool,
    config: BufferConfig,
    spool: Option<Spool>,
    /// Names this opening of the log, which ended before record `inherited` then.
    run: u64,
    inherited: u64,
    queue: Queue<Buffered>,
    /// Grows when the lanes are reassigned; connections of before get nothing more.
    generation: u64,
    next: u64,
    /// Dropped for lack of room while a connection had them: when they arrive after all, they
    /// count as sent and not as dropped.
    dropped_on_the_way: HashSet<u64>,
    settled_since_mark: u32,
    marked_at: Instant,
    pace: Pace,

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

            cached_bytes: 0,
            spool: None,
            run: rand::random(),
            inherited: 0,
            queue: Queue::new(connections),
            next: 1,
            settled_since_mark: 0,
            marked_at: Instant::now(),
            pace: Pace::default(),
            stats: BufferStats::default(),
            config,
        };
        if buffer.config.mode == BufferMode::Disk || dir.exists() {
            buffer.open_spool()?;
        }
        Ok(buffer)
    }

    fn open_spool(&mut self) -> Result<(), SegmentError> {
        let spool = Spool::open(&self.dir.clone(), self.fsync, |replayed| match replayed {
            Replayed::Message(number, bytes) => match Buffered::read(number, bytes.into()) {
                Some(entry) => _ = self.insert(entry),
                None => tracing::warn!(number, "link buffer holds a record of another version"),
            },
            Replayed::DoneBefore(record) => self.forget_below(record),
        })?;
        self.inherited = spool.end();
        self.spool = Some(spool);
        Ok(())
    }

    fn forget_below(&mut self, below: u64) {
        while let Some((sequence, entry)) = self.queue.oldest(Tier::Disk)
            && entry.record < Some(below)
        {
            self.remove(sequence);
        }
    }

    /// Reassigns all lanes to `connections`; everything counts as not fetched. Gives the
    /// generation that the new connections name.
    pub(crate) fn rewind(&mut self, connections: usize) -> u64 {
        self.queue.rewind(connections);
        self.dropped_on_the_way.clear();
        self.generation += 1;
        self.generation
    }

    /// Limits, policy and mode from now on. What is in memory stays there.
    pub(crate) fn configure(&mut self, config: BufferConfig) {
        self.config = config;
        if self.config.mode == BufferMode::Disk
            && self.spool.is_none()
            && let Err(error) = self.open_spool()
        {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, dir = %self.dir.display(), "a link buffer cannot go to disk");
        }
    }

    /// Lets go of files and messages; returns the counters, the messages counted as dropped.
    pub(crate) fn close(&mut self) -> BufferStats {
        self.spool = None;
        self.generation += 1;
        self.stats.dropped_other += self.queue.total().messages as u64;
        self.queue = Queue::new(1);
        std::mem::take(&mut self.stats)
    }

    /// Counters begin anew; gauges stay.
    pub(crate) fn reset(&mut self) {
        self.stats = BufferStats::default();
    }

    /// Appends in order; one write for the whole batch. Gives the outcome of each and the
    /// connections that have something to fetch, and adds what went to disk to `copies`.
    pub(crate) fn append(
        &mut self,
        batch: Vec<Append>,
        copies: Option<&mut Vec<CopiedBatch>>,
    ) -> (Vec<Outcome>, Vec<usize>) {
        let mut outcomes = Vec::with_capacity(batch.len());
        let mut accepted = Vec::with_capacity(batch.len());
        for append in batch {
            let entry = self.admit(append);
            outcomes.push(entry.as_ref().map_or_else(|refusal| *refusal, |_| Outcome::Held));
            accepted.extend(entry);
        }
        if let Err(error) = self.write(&mut accepted, copies) {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, "a link buffer cannot be written");
            self.stats.rejected += accepted.len() as u64;
            let failed = |o| if o == Outcome::Held { Outcome::Refused(REJECTED) } else { o };
            return (outcomes.into_iter().map(failed).collect(), Vec::new());
        }
        let mut wake = Vec::new();
        self.pace.came(Instant::now(), accepted.len(), self.config.replay_rate);
        for entry in accepted {
            let connection = self.insert(entry);
            if !wake.contains(&connection) {
                wake.push(connection);
            }
        }
        (outcomes, wake)
    }

    /// Applies the overflow policy to one message.
    fn admit(&mut self, append: Append) -> Result<Buffered, Outcome> {
        let on_disk = self.config.mode == BufferMode::Disk && append.head.qos != Qos::AtMostOnce;
        let size = append.record.len();
        loop {
            match self.admission(size, on_disk) {
                Admission::Fits => break,
                Admission::Evict(oldest) => self.drop_for_room(oldest),
                Admission::Full
                    if self.config.overflow == Overflow::RejectQos1
                        && append.head.qos != Qos::AtMostOnce =>
                {
                    self.stats.rejected += 1;
                    return Err(Outcome::Refused(REJECTED));
                }
                Admission::Full => {
                    self.stats.dropped_queue_full += 1;
                    // Counted here; the publisher is acknowledged.
                    return Err(Outcome::NoSubscribers);
                }
            }
        }
        let Append { head, record } = append;
        Ok(Buffered { head, size, bytes: Some(record), record: None })
    }

    fn admission(&mut self, size: usize, on_disk: bool) -> Admission {
        let (tier, bytes) = if on_disk {
            (Tier::Disk, self.config.disk_max_bytes.as_bytes())
        } else {
            (Tier::Memory, self.memory_share())
        };
        let overflow = match self.config.overflow {
            Overflow::DropOldest => spanmq_queue::Overflow::DropOldest,
            Overflow::DropNewest | Overflow::RejectQos1 => spanmq_queue::Overflow::Refuse,
        };
        self.queue.admit(
            size,
            tier,
            Usage { messages: usize::MAX, bytes: bytes as usize },
            overflow,
        )
    }

    /// In mode `disk` half of the memory holds copies of what is on disk, so that a flood of QoS 0
    /// never pushes out a message that was acknowledged to its publisher.
    fn memory_share(&self) -> u64 {
        let all = self.config.memory_max_bytes.as_bytes();
        if self.config.mode == BufferMode::Disk { all / 2 } else { all }
    }

    fn drop_for_room(&mut self, sequence: u64) {
        if self.queue.is_sent(sequence) {
            self.dropped_on_the_way.insert(sequence);
        }
        self.stats.dropped_queue_full += 1;
        self.settled_since_mark += u32::from(self.remove(sequence));
        self.mark();
    }

    /// One write for all messages of the batch that belong on disk.
    fn write(
        &mut self,
        entries: &mut [Buffered],
        copies: Option<&mut Vec<CopiedBatch>>,
    ) -> Result<(), SegmentError> {
        let (Some(spool), BufferMode::Disk) = (&mut self.spool, self.config.mode) else {
            return Ok(());
        };
        let durable = |e: &Buffered| e.head.qos != Qos::AtMostOnce;
        let records: Vec<&[u8]> =
            entries.iter().filter(|e| durable(e)).filter_map(|e| e.bytes.as_deref()).collect();
        if records.is_empty() {
            return Ok(());
        }
        let first = spool.append(&records)?;
        if let Some(copies) = copies {
            copies.extend(copied::batches(self.run, first, &records));
        }
        for (entry, record) in entries.iter_mut().filter(|e| durable(e)).zip(first..) {
            entry.record = Some(record);
        }
        Ok(())
    }

    /// Returns the connection that sends it.
    fn insert(&mut self, mut entry: Buffered) -> usize {
        if entry.record.is_some() {
            let cached = self.cached_bytes + entry.size as u64;
            if cached > self.config.memory_max_bytes.as_bytes() / 2 {
                entry.bytes = None;
            } else {
                self.cached_bytes = cached;
            }
        }
        self.next += 1;
        self.queue.push(self.next - 1, entry)
    }

    /// Returns whether it was on disk.
    fn remove(&mut self, sequence: u64) -> bool {
        let Some(Buffered { record: Some(_), bytes, .. }) = self.queue.remove(sequence) else {
            return false;
        };
        self.cached_bytes -= bytes.map_or(0, |bytes| bytes.len() as u64);
        true
    }

    /// Up to `count` messages that `connection` of `generation` has not fetched yet; the last one may
    /// exceed `bytes_max`. None: what has waited goes on a little later.
    pub(crate) fn fetch(
        &mut self,
        generation: u64,
        connection: usize,
        (count, bytes_max): (usize, usize),
        now: Instant,
    ) -> Option<Vec<Item>> {
        let mut items = Vec::new();
        if generation != self.generation {
            return Some(items);
        }
        let (now_ms, mut bytes) = (wall_ms(), 0);
        let has_waited = |entry: &Buffered| {
            Duration::from_millis(now_ms.saturating_sub(entry.head.at_ms)) >= LATE
        };
        let max_age = self.config.max_age.as_duration();
        // What has expired does not cross, and must not hold up what follows.
        let is_paced = |entry: &Buffered| {
            has_waited(entry) && entry.head.ends_ms(max_age).is_none_or(|ends| ends > now_ms)
        };
        // Where the oldest has not waited, none has.
        let any_has = self.queue.first().is_some_and(has_waited);
        while items.len() < count && bytes < bytes_max.min(FETCHED_BYTES_MAX) {
            let Some(sequence) = self.queue.next_unsent(connection) else { break };
            if any_has
                && self.queue.get(sequence).is_some_and(is_paced)
                && !self.pace.lets_out(now, self.config.replay_rate)
            {
                return Some(items).filter(|items| !items.is_empty());
            }
            self.queue.mark_sent(connection);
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
        let entry = self.queue.get(sequence)?;
        let head = entry.head;
        let payload = match &entry.bytes {
            Some(record) => head.payload(record),
            None => match self.spool.as_ref()?.read(entry.record?) {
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
        let is_due =
            || self.queue.usage(Tier::Disk).messages == 0 && self.marked_at.elapsed() >= MARK_PAUSE;
        if self.settled_since_mark >= SETTLED_PER_MARK || (self.settled_since_mark > 0 && is_due())
        {
            self.trim_spool();
        }
    }

    /// The mark for the rest; called every second, and at the end.
    pub(crate) fn rest(&mut self) {
        if self.settled_since_mark > 0 {
            self.trim_spool();
        }
    }

    /// The node stops: whatever is missing of the files at the next start is damage.
    pub(crate) fn finish(&mut self) {
        self.rest();
        if let Some(spool) = &mut self.spool {
            spool.close();
        }
    }

    /// Marks what is done and frees the files that hold nothing else.
    fn trim_spool(&mut self) {
        (self.settled_since_mark, self.marked_at) = (0, Instant::now());
        let oldest = self.oldest_record();
        if let Some(spool) = &mut self.spool {
            spool.trim(oldest);
        }
    }

    /// All records before this one are done.
    fn oldest_record(&mut self) -> u64 {
        let oldest = self.queue.oldest(Tier::Disk).and_then(|(_, entry)| entry.record);
        oldest.unwrap_or_else(|| self.spool.as_ref().map_or(0, Spool::end))
    }

    pub(crate) fn stats(&self) -> BufferStats {
        BufferStats {
            messages: self.queue.total().messages as u64,
            bytes: self.queue.total().bytes as u64,
            disk_bytes: self.queue.usage(Tier::Disk).bytes as u64,
            oldest_at_ms: self.queue.first().map(|entry| entry.head.at_ms),
            ..self.stats
        }
    }
}
