//! Restores a log's queue from its files, and writes the records that make this exact.
//!
//! Besides messages and the spool's marks, the files have three kinds of record. One lists settled records
//! behind the send position. One precedes messages that were written out of order, and gives their
//! positions. The third says that another node has recovered earlier messages.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use roaring::RoaringTreemap;
use spanmq_link_protocol::message::Qos;
use spanmq_segment::{Replayed, SegmentError, Spool};

use super::Log;
use super::tail::Tail;
use crate::buffer::CopiedBatch;
use crate::buffer::record::{Buffered, position_of};

/// Record type byte, followed by the first and the last number of each run of settled records.
const SETTLED: u8 = 0x14;
/// Record type byte, followed by the position of each of the next records.
const POSITIONS: u8 = 0x15;
/// Record type byte, followed by [`Log::least_order_ms`].
const LEAST_ORDER: u8 = 0x16;
/// Number of QoS 0 messages in one write at a clean stop.
const STORED_AT_ONCE: usize = 1_024;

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
    least_order_ms: u64,
    /// The records before `done` are settled, and those before `end` have been read.
    done: u64,
    end: u64,
    /// The messages that were written in order, including the `settled` ones.
    tail: Tail,
    settled: RoaringTreemap,
    /// The other messages, by record number. With `latest`, these are all.
    messages: BTreeMap<u64, Buffered>,
    /// The record numbers and positions of the messages that the last [`POSITIONS`] record announced.
    announced: VecDeque<(u64, u64)>,
}

impl Replay {
    fn read(&mut self, replayed: Replayed) {
        let (number, bytes) = match replayed {
            Replayed::DoneBefore(done) => {
                let done = done.clamp(self.done, self.end);
                let records = std::mem::replace(&mut self.done, done)..done;
                return self.settle(records);
            }
            Replayed::Message(number, bytes) => (number, Bytes::from(bytes)),
        };
        self.end = number + 1;
        let mut rest = bytes.get(1..).unwrap_or_default();
        let mut next = || rest.try_get_u64().ok();
        match bytes.first() {
            Some(&SETTLED) => {
                while let Some((first, last)) = next().zip(next()).filter(|(a, b)| a <= b) {
                    self.settle(first..last.saturating_add(1).min(number));
                }
            }
            Some(&POSITIONS) => {
                self.announced = (number + 1..).zip(std::iter::from_fn(next)).collect()
            }
            Some(&LEAST_ORDER) => self.least_order_ms = next().unwrap_or(0),
            _ => self.message(number, bytes),
        }
    }

    fn settle(&mut self, records: Range<u64>) {
        if !records.is_empty() {
            self.messages.extract_if(records.clone(), |_, _| true).for_each(drop);
            self.settled.insert_range(records);
        }
    }

    fn message(&mut self, number: u64, bytes: Bytes) {
        let Some(mut entry) = Buffered::read(number, bytes, self.is_latest) else {
            return tracing::warn!(number, "link buffer holds a record of another version");
        };
        while self.announced.pop_front_if(|(record, _)| *record < number).is_some() {}
        let announced = self.announced.pop_front().map(|(_, position)| position);
        let is_qos0 = entry.head.qos == Qos::AtMostOnce;
        entry.position = announced.unwrap_or(position_of(number));
        entry.bytes.take_if(|_| !is_qos0);
        if announced.is_some() || is_qos0 || self.is_latest {
            self.messages.insert(number, entry);
        } else {
            self.tail.push(entry);
        }
    }
}

impl Log {
    /// Opens or creates the log's files, and queues the messages in them that are still to be
    /// delivered.
    pub(in crate::buffer) fn open(&mut self) -> Result<(), SegmentError> {
        let mut replay = Replay { is_latest: self.is_latest(), ..Replay::default() };
        let mut spool = Spool::open(&self.dir, self.fsync, |replayed| replay.read(replayed))?;
        replay.tail.remove_all(&spool, &replay.settled)?;
        // With `latest`, a message can have been replaced by one that has never reached the copies.
        if !replay.is_latest {
            replay.settled.remove_range(..replay.done);
            self.copies.inherit(replay.settled.iter());
        }
        self.inherited = spool.end();
        (self.copies.end, self.least_order_ms) = (self.inherited, replay.least_order_ms);
        // A crash has cut off announced messages, so new ones must not get their positions.
        if !replay.announced.is_empty() {
            spool.append_hint(&positions_record(&[]));
        }
        (self.spool, self.tail, self.position) = (Some(spool), replay.tail, self.inherited);
        let mut messages = Vec::from_iter(replay.messages.into_values());
        messages.sort_by_key(|entry| entry.position);
        for mut entry in messages {
            self.rank = self.rank.wrapping_add(1);
            entry.rank = self.rank;
            // QoS 0 returns to memory, so that it is sent at most once and takes no disk space.
            self.settled.0.extend(entry.record.take_if(|_| entry.head.qos == Qos::AtMostOnce));
            if self.is_latest() {
                self.replace(entry);
            } else {
                self.tail.push(entry);
            }
        }
        self.records.make_contiguous().sort_unstable();
        self.load_front();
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
        let is_will = |it: &Buffered| it.record.is_none() && it.head.qos != Qos::AtMostOnce;
        let all = [(true, &self.queue), (false, &self.tail.others)].into_iter();
        let all = all.flat_map(|(is_queued, all)| all.iter().map(move |it| (is_queued, it)));
        let wills =
            all.filter(|(_, (_, entry))| is_will(entry)).filter_map(|(is_queued, (key, it))| {
                Some(((is_queued, key), it.position, it.bytes.clone()?))
            });
        let wills = Vec::from_iter(wills);
        if wills.is_empty() {
            return Ok(());
        }
        if self.spool.is_none() {
            self.open()?;
        }
        let (positions, records): (Vec<_>, Vec<_>) = wills.iter().map(|it| (it.1, &*it.2)).unzip();
        let first = self.append(Some(&positions_record(&positions)), &records, copies)?;
        for (((is_queued, key), ..), record) in wills.into_iter().zip(first..) {
            let queue = if is_queued { &mut self.queue } else { &mut self.tail.others };
            let Some(will) = queue.get(key) else { continue };
            queue.replace(key, Buffered { record: Some(record), bytes: None, ..*will });
            if is_queued {
                self.records.push_back((record, key));
                self.eviction.review_from(key);
            } else {
                self.tail.other_records.insert(record);
            }
        }
        Ok(())
    }

    /// Writes the queued QoS 0 messages to disk, at a clean stop. Those in flight are included only if
    /// they `may_repeat`.
    pub(in crate::buffer) fn store_qos0(&mut self, may_repeat: bool) {
        let queued = self.queue.iter().filter(|(at, _)| may_repeat || !self.is_in_flight(*at));
        let all = queued.chain(self.tail.others.iter()).map(|(_, entry)| entry);
        let stored = all.filter(|entry| entry.head.qos == Qos::AtMostOnce).filter_map(|entry| {
            // With `latest`, a retained message must be replayed before the plain one of its topic, or
            // it would replace it. A will that was written late can have the same position.
            let plain = self.replaced_by(entry.head).filter(|it| it.record.is_some());
            let position =
                plain.map(|it| it.position.saturating_sub(1)).fold(entry.position, u64::min);
            Some((position, entry.bytes.clone()?))
        });
        let stored = Vec::from_iter(stored);
        let written = stored.chunks(STORED_AT_ONCE).try_for_each(|chunk| {
            if self.spool.is_none() {
                self.open()?;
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
