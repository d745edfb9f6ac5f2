//! The records of a buffer's log.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use spanmq_link_protocol::config::TrafficClass;
use spanmq_link_protocol::forward::LATE;
use spanmq_link_protocol::message::Qos;
use spanmq_queue::{Queued, Tier};

/// First byte of a record: version 1, a message.
const MESSAGE: u8 = 0x11;
/// First byte of a record: version 1, a message that expires.
const EXPIRING: u8 = 0x13;
/// Kind, lane, QoS, wall-clock milliseconds.
const HEADER_BYTES: usize = 1 + 8 + 1 + 8;
/// Records written one behind another share memory up to this size: so much may one that stays keep.
const SHARED_BYTES: usize = 4 * 1024;
/// The end of an [`EXPIRING`] one, in wall-clock milliseconds.
const END_BYTES: usize = 8;

/// Whether a message that came at `at_ms` is part of a backlog.
pub(crate) fn is_late(at_ms: u64, now_ms: u64) -> bool {
    Duration::from_millis(now_ms.saturating_sub(at_ms)) >= LATE
}

/// What the buffer has to know of a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    pub(crate) lane: u64,
    pub(crate) qos: Qos,
    /// Since when it waits.
    pub(crate) at_ms: u64,
    /// When its publisher wants it no more.
    pub(crate) ends_ms: Option<u64>,
}

impl Head {
    /// Bytes before the payload.
    fn len(self) -> usize {
        HEADER_BYTES + if self.ends_ms.is_some() { END_BYTES } else { 0 }
    }

    /// What is behind it in its record.
    pub(super) fn payload(self, mut record: Bytes) -> Bytes {
        record.advance(self.len().min(record.len()));
        record
    }

    pub(super) fn is_late(self, now_ms: u64) -> bool {
        is_late(self.at_ms, now_ms)
    }

    pub(super) fn is_over(self, max_age: Option<Duration>, now_ms: u64) -> bool {
        self.ends_ms(max_age).is_some_and(|ends| ends <= now_ms)
    }

    /// When it is too old, by its publisher or by the buffer's `max_age`.
    pub(super) fn ends_ms(self, max_age: Option<Duration>) -> Option<u64> {
        let is_old = max_age.map(|max| {
            self.at_ms.saturating_add(u64::try_from(max.as_millis()).unwrap_or(u64::MAX))
        });
        [is_old, self.ends_ms].into_iter().flatten().min()
    }

    fn write(self, out: &mut Vec<u8>) {
        out.push(if self.ends_ms.is_some() { EXPIRING } else { MESSAGE });
        out.extend_from_slice(&self.lane.to_be_bytes());
        out.push(self.qos.as_u8());
        out.extend_from_slice(&self.at_ms.to_be_bytes());
        out.extend(self.ends_ms.into_iter().flat_map(u64::to_be_bytes));
    }

    pub(super) fn read(kind: u8, rest: &[u8]) -> Option<Self> {
        let (lane, rest) = rest.split_first_chunk()?;
        let (qos, rest) = rest.split_first()?;
        let (at_ms, rest) = rest.split_first_chunk()?;
        let ends_ms = match kind {
            EXPIRING => Some(u64::from_be_bytes(*rest.first_chunk()?)),
            _ => None,
        };
        Some(Self {
            lane: u64::from_be_bytes(*lane),
            qos: Qos::from_int((*qos).into())?,
            at_ms: u64::from_be_bytes(*at_ms),
            ends_ms,
        })
    }
}

/// One message to append, as it lies on the disk: there it needs no copy of its own.
#[derive(Debug, Clone)]
pub(crate) struct Append {
    pub(super) head: Head,
    pub(super) record: Bytes,
    /// None: the default class.
    pub(super) class: Option<Arc<TrafficClass>>,
}

/// Messages to append. Neighbours share memory, so they should leave together, too.
#[derive(Debug, Default)]
pub(crate) struct Appends {
    done: Vec<Append>,
    /// Records that are not in `done` yet, and the end of each.
    bytes: Vec<u8>,
    heads: Vec<(Head, Option<Arc<TrafficClass>>, usize)>,
}

impl Appends {
    /// `write` appends the payload, which takes about `size_hint` bytes.
    pub(crate) fn add(
        &mut self,
        head: Head,
        class: Option<Arc<TrafficClass>>,
        size_hint: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        if size_hint >= SHARED_BYTES {
            self.share();
            let mut record = Vec::with_capacity(head.len() + size_hint);
            head.write(&mut record);
            write(&mut record);
            return self.done.push(Append { head, record: record.into(), class });
        }
        head.write(&mut self.bytes);
        write(&mut self.bytes);
        self.heads.push((head, class, self.bytes.len()));
        if self.bytes.len() >= SHARED_BYTES {
            self.share();
        }
    }

    /// What is there shares its memory; what follows has its own.
    pub(crate) fn share(&mut self) {
        let mut shared = Bytes::copy_from_slice(&self.bytes);
        let mut begin = 0;
        for (head, class, end) in self.heads.drain(..) {
            let record = shared.split_to(end - begin);
            self.done.push(Append { head, record, class });
            begin = end;
        }
        self.bytes.clear();
    }

    pub(crate) fn finish(mut self) -> Vec<Append> {
        self.share();
        self.done
    }
}

#[derive(Debug)]
pub(super) struct Buffered {
    pub(super) head: Head,
    pub(super) size: usize,
    /// As in the log, also if it is not there. None: read it from the log when it is fetched.
    pub(super) bytes: Option<Bytes>,
    /// Its record in the log, if it has one.
    pub(super) record: Option<u64>,
}

impl Buffered {
    /// None: written by a newer version.
    pub(super) fn read(record: u64, bytes: Bytes) -> Option<Self> {
        let (kind @ (&MESSAGE | &EXPIRING), rest) = bytes.split_first()? else { return None };
        let head = Head::read(*kind, rest)?;
        Some(Self { head, size: bytes.len(), bytes: Some(bytes), record: Some(record) })
    }
}

impl Queued for Buffered {
    fn size(&self) -> usize {
        self.size
    }

    fn lane(&self) -> u64 {
        self.head.lane
    }

    fn tier(&self) -> Tier {
        if self.record.is_some() { Tier::Disk } else { Tier::Memory }
    }
}
