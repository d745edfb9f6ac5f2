//! Restores a log's queue from its files, and writes the records that make this exact.
//!
//! Besides messages and the spool's marks, the files have three kinds of record. One lists settled records
//! behind the send position. One precedes messages that were written out of order, and gives their
//! positions. The third says that another node has recovered earlier messages. Earlier versions skip them,
//! and then send messages again or out of order.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf as _, Bytes};
use spanmq_link_protocol::message::Qos;
use spanmq_queue::Tier;
use spanmq_segment::{Replayed, SegmentError, Spool};

use super::Log;
use crate::buffer::CopiedBatch;
use crate::buffer::record::Buffered;

/// Record type byte, followed by the first and the last number of each run of settled records.
const SETTLED: u8 = 0x14;
/// Record type byte, followed by the position of each of the next records.
const POSITIONS: u8 = 0x15;
/// Record type byte, followed by [`Log::least_order_ms`].
const LEAST_ORDER: u8 = 0x16;
/// Number of QoS 0 messages in one write at a clean stop.
const STORED_AT_ONCE: usize = 1_024;

/// The position of a message that was never moved. Position 0 comes before all of these.
pub(super) fn position_of(record: u64) -> u64 {
    record + 1
}

fn record_of(kind: u8, numbers: impl Iterator<Item = u64>) -> Vec<u8> {
    std::iter::once(kind).chain(numbers.flat_map(u64::to_be_bytes)).collect()
}

pub(super) fn settled_record(records: &mut [u64]) -> Vec<u8> {
    records.sort_unstable();
    let runs = records.chunk_by(|a, b| a + 1 == *b);
    record_of(SETTLED, runs.flat_map(|run| [run[0], run[run.len() - 1]]))
}

pub(super) fn positions_record(positions: &[u64]) -> Vec<u8> {
    record_of(POSITIONS, positions.iter().copied())
}

/// The messages that are queued according to the records read so far.
#[derive(Default)]
struct Replay {
    is_latest: bool,
    cache_left: u64,
    least_order_ms: u64,
    /// By record number, each with its position.
    messages: BTreeMap<u64, (u64, Buffered)>,
    /// The record numbers and positions of the messages that the last [`POSITIONS`] record announced.
    announced: VecDeque<(u64, u64)>,
}

impl Replay {
    fn read(&mut self, replayed: Replayed) {
        let (number, bytes) = match replayed {
            Replayed::DoneBefore(done) => return self.messages = self.messages.split_off(&done),
            Replayed::Message(number, bytes) => (number, Bytes::from(bytes)),
        };
        let mut rest = bytes.get(1..).unwrap_or_default();
        let mut next = || rest.try_get_u64().ok();
        match bytes.first() {
            Some(&SETTLED) => {
                while let Some((first, last)) = next().zip(next()).filter(|(a, b)| a <= b) {
                    self.messages.extract_if(first..=last, |_, _| true).for_each(drop);
                }
            }
            Some(&POSITIONS) => {
                self.announced = (number + 1..).zip(std::iter::from_fn(next)).collect()
            }
            Some(&LEAST_ORDER) => self.least_order_ms = next().unwrap_or(0),
            _ => self.message(number, bytes),
        }
    }

    fn message(&mut self, number: u64, bytes: Bytes) {
        let Some(mut entry) = Buffered::read(number, bytes, self.is_latest) else {
            return tracing::warn!(number, "link buffer holds a record of another version");
        };
        if entry.head.qos != Qos::AtMostOnce {
            entry.bytes.take_if(|_| self.cache_left < entry.size as u64);
            self.cache_left = self.cache_left.saturating_sub(entry.size as u64);
        }
        while self.announced.pop_front_if(|(record, _)| *record < number).is_some() {}
        let announced = self.announced.pop_front().map(|(_, position)| position);
        self.messages.insert(number, (announced.unwrap_or(position_of(number)), entry));
    }
}

impl Log {
    /// Opens or creates the log's files, and queues the messages in them that are still to be
    /// delivered.
    pub(in crate::buffer) fn open(&mut self, cache_left: u64) -> Result<(), SegmentError> {
        let mut replay = Replay { is_latest: self.is_latest(), cache_left, ..Replay::default() };
        let mut spool = Spool::open(&self.dir, self.fsync, |replayed| replay.read(replayed))?;
        self.inherited = spool.end();
        (self.copies.end, self.least_order_ms) = (self.inherited, replay.least_order_ms);
        // A crash has cut off announced messages, so new ones must not get their positions.
        if !replay.announced.is_empty() {
            spool.append_hint(&positions_record(&[]));
        }
        self.spool = Some(spool);
        let mut messages: Vec<_> = replay.messages.into_iter().collect();
        messages.sort_by_key(|(_, (position, _))| *position);
        for (record, (position, mut entry)) in messages {
            // QoS 0 returns to memory, so that it is sent at most once and takes no disk space.
            self.settled.0.extend(entry.record.take_if(|_| entry.head.qos == Qos::AtMostOnce));
            let is_moved = entry.record.is_some() && position != position_of(record);
            let sequence = self.insert(entry, cache_left).sequence;
            self.positions.extend(is_moved.then_some((sequence, position)));
        }
        self.records.make_contiguous().sort_unstable();
        self.checkpoint();
        Ok(())
    }

    /// Makes the messages of this log wait for the marks up to `until_ms`, also after a restart.
    pub(in crate::buffer) fn wait_for_marks(&mut self, until_ms: u64) {
        if self.least_order_ms <= until_ms {
            self.least_order_ms = until_ms + 1;
            let record = record_of(LEAST_ORDER, [self.least_order_ms].into_iter());
            self.spool.iter_mut().for_each(|spool| spool.append_hint(&record));
        }
    }

    /// Writes the QoS 1 and 2 wills that wait in memory since a write has failed.
    pub(super) fn store_wills(
        &mut self,
        copies: Option<&mut Vec<CopiedBatch>>,
    ) -> Result<(), SegmentError> {
        let (mut wills, mut before) = (Vec::new(), 0);
        for (sequence, entry) in self.queue.iter() {
            if entry.record.is_some() {
                before = self.position(sequence);
            } else if entry.head.qos != Qos::AtMostOnce {
                wills
                    .extend(entry.bytes.clone().map(|bytes| (sequence, before, entry.head, bytes)));
            }
        }
        if wills.is_empty() {
            return Ok(());
        }
        if self.spool.is_none() {
            self.open(0)?;
        }
        let (positions, records): (Vec<_>, Vec<_>) = wills.iter().map(|it| (it.1, &*it.3)).unzip();
        let first = self.append(Some(&positions_record(&positions)), &records, copies)?;
        for ((sequence, position, head, bytes), record) in wills.into_iter().zip(first..) {
            let is_parked = self.queue.get(sequence).is_some_and(|it| it.is_parked);
            let stored = Buffered {
                record: Some(record),
                bytes: None,
                is_parked,
                ..Buffered::new(head, bytes)
            };
            self.queue.replace(sequence, stored);
            self.records.push_back((record, sequence));
            self.positions.insert(sequence, position);
        }
        Ok(())
    }

    /// Writes the queued QoS 0 messages to disk, at a clean stop. Those in flight are included only if
    /// they `may_repeat`.
    pub(in crate::buffer) fn store_qos0(&mut self, may_repeat: bool) {
        let (mut stored, mut before) = (Vec::new(), 0);
        let has_any = self.queue.usage(Tier::Memory).messages > 0;
        for (sequence, entry) in self.queue.iter().take_while(|_| has_any) {
            if entry.record.is_some() {
                before = self.position(sequence);
            } else if entry.head.qos == Qos::AtMostOnce
                && (may_repeat || !self.is_in_flight(sequence))
            {
                // With `latest`, only the order of a topic's retained and plain message matters.
                let position = match (self.is_latest(), entry.head.is_retained) {
                    (true, true) => 0,
                    (true, false) => u64::MAX,
                    (false, _) => before,
                };
                stored.extend(entry.bytes.clone().map(|bytes| (position, bytes)));
            }
        }
        let written = stored.chunks(STORED_AT_ONCE).try_for_each(|chunk| {
            if self.spool.is_none() {
                self.open(0)?;
            }
            let (positions, records): (Vec<_>, Vec<_>) =
                chunk.iter().map(|(position, bytes)| (*position, &**bytes)).unzip();
            self.append(Some(&positions_record(&positions)), &records, None).map(drop)
        });
        if let Err(error) = written {
            let (error, messages) = (&error as &dyn std::error::Error, stored.len());
            tracing::error!(error, messages, "the QoS 0 backlog of a link cannot be stored");
        }
    }
}
