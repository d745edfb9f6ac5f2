//! The record format of a link buffer's log. Each release has only added to it, so it has no old forms.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use spanmq_clock::{corrected_ms, shift_ms};
use spanmq_link_protocol::config::{LinkConfig, TrafficClass};
use spanmq_link_protocol::forward::LATE;
use spanmq_link_protocol::message::{MessageRecord, Qos, is_compact};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_queue::{Queued, Tier};

/// Record type byte: format version 1, message without an expiry time.
const MESSAGE: u8 = 0x11;
/// Record type byte: format version 1, message with an expiry time.
const EXPIRING: u8 = 0x13;
/// Added to either type byte if a logical time ends the header.
const ORDERED: u8 = 0x08;
/// Size of the record header: type, lane, QoS, and append time in Unix milliseconds.
const HEADER_BYTES: usize = 1 + 8 + 1 + 8;
/// Consecutive records share one allocation of about this size. This bounds the memory that one
/// long-lived record can keep alive.
const SHARED_BYTES: usize = 4 * 1024;
/// The estimated memory of a message in a queue, without its record.
pub(super) const ENTRY_BYTES: usize = 256;
/// Size of the expiry time (Unix milliseconds), and of the logical time.
const TIME_BYTES: usize = 8;

/// Whether a message appended at `at_ms` has been queued long enough to count as backlog.
pub(crate) fn is_late(at_ms: u64, now_ms: u64) -> bool {
    Duration::from_millis(now_ms.saturating_sub(at_ms)) >= LATE
}

/// The position of a message that was never moved. Position 0 comes before all of these.
pub(super) fn position_of(record: u64) -> u64 {
    record + 1
}

/// Decodes a message of the buffer.
pub(crate) fn decode(message: Bytes) -> Option<MessageRecord> {
    let limits = DecodeLimits { inflated_bytes: usize::MAX, ..DecodeLimits::default() };
    MessageRecord::decode(message, limits).ok().map(|it| it.message)
}

/// Encodes a changed message in the format of the `original` one.
pub(crate) fn encode_like(original: &[u8], record: &MessageRecord, link: &LinkConfig) -> Bytes {
    if !is_compact(original) {
        return record.encode_compressed(link.share_client_address);
    }
    let mut out = Vec::with_capacity(record.compact_size_hint());
    record.encode_compact_into(link.share_client_address, &mut out);
    out.into()
}

/// The record header: the metadata that the buffer needs about a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    pub(crate) lane: u64,
    pub(crate) qos: Qos,
    /// When the message was appended, by the expiry clock.
    pub(crate) at_ms: u64,
    /// Expiry time from the publisher's Message Expiry Interval, by the same clock.
    pub(crate) ends_ms: Option<u64>,
    /// Its place among the marks of link backlogs (`marks`); see [`Self::order_ms`].
    pub(crate) logical_ms: Option<NonZeroU64>,
    /// The message's retain flag. The stored header lacks it; see [`Self::with_retain_flag`].
    pub(crate) is_retained: bool,
    /// Whether a trace follows the message. This is not stored.
    pub(crate) is_traced: bool,
    /// Whether the message is a will. This is not stored.
    pub(crate) is_will: bool,
    /// Whether the message repeats the newest retained value. This is not stored.
    pub(crate) is_repeat: bool,
}

impl Head {
    /// Completes a header that was read from `record` with the retain flag of its message. This
    /// decodes the message, so only logs with `latest`, which need the flag, do it.
    pub(super) fn with_retain_flag(self, record: &Bytes) -> Self {
        Self {
            is_retained: decode(self.payload(record.clone())).is_some_and(|it| it.retain),
            ..self
        }
    }

    /// The size of the encoded header in bytes.
    pub(super) fn len(self) -> usize {
        let times = usize::from(self.ends_ms.is_some()) + usize::from(self.logical_ms.is_some());
        HEADER_BYTES + times * TIME_BYTES
    }

    /// The time that is compared with marks. A record without a logical time, such as that of a single
    /// node, counts by the time of its append.
    pub(super) fn order_ms(self) -> u64 {
        self.logical_ms.map_or(self.at_ms, u64::from)
    }

    /// Returns the payload of `record`, which is everything after this header.
    pub(super) fn payload(self, mut record: Bytes) -> Bytes {
        record.advance(self.len().min(record.len()));
        record
    }

    pub(super) fn is_late(self, now_ms: u64) -> bool {
        is_late(corrected_ms(self.at_ms), now_ms)
    }

    pub(super) fn is_expired(self, max_age: Option<Duration>, now_ms: u64) -> bool {
        self.ends_ms(max_age).is_some_and(|ends| ends <= now_ms)
    }

    /// Whether the message is lost if it expires: it was acknowledged, and `max_age` ends before its own
    /// expiry.
    pub(super) fn is_lost_to(self, max_age: Option<Duration>) -> bool {
        self.qos != Qos::AtMostOnce && self.ends_ms(max_age) != self.ends_ms(None)
    }

    /// The effective expiry time: the earlier of the message's own and that from `max_age`. It moves
    /// with a step of the clock.
    pub(super) fn ends_ms(self, max_age: Option<Duration>) -> Option<u64> {
        let is_old = max_age.map(|max| {
            self.at_ms.saturating_add(u64::try_from(max.as_millis()).unwrap_or(u64::MAX))
        });
        let ends_ms = [is_old, self.ends_ms].into_iter().flatten().min()?;
        Some(ends_ms.saturating_add(shift_ms(self.at_ms)))
    }

    fn write(self, out: &mut Vec<u8>) {
        let kind = if self.ends_ms.is_some() { EXPIRING } else { MESSAGE };
        out.push(if self.logical_ms.is_some() { kind | ORDERED } else { kind });
        out.extend_from_slice(&self.lane.to_be_bytes());
        out.push(self.qos.as_u8());
        out.extend_from_slice(&self.at_ms.to_be_bytes());
        let times = self.ends_ms.into_iter().chain(self.logical_ms.map(u64::from));
        times.for_each(|ms| out.extend_from_slice(&ms.to_be_bytes()));
    }

    pub(super) fn read(kind: u8, rest: &[u8]) -> Option<Self> {
        let (lane, rest) = rest.split_first_chunk()?;
        let (qos, rest) = rest.split_first()?;
        let (at_ms, mut rest) = rest.split_first_chunk()?;
        let ends_ms = match kind & !ORDERED {
            MESSAGE => None,
            EXPIRING => Some(rest.try_get_u64().ok()?),
            _ => return None,
        };
        let logical_ms = if kind & ORDERED == 0 { 0 } else { rest.try_get_u64().ok()? };
        Some(Self {
            lane: u64::from_be_bytes(*lane),
            qos: Qos::from_int((*qos).into())?,
            at_ms: u64::from_be_bytes(*at_ms),
            ends_ms,
            logical_ms: NonZeroU64::new(logical_ms),
            is_retained: false,
            is_traced: false,
            is_will: false,
            is_repeat: false,
        })
    }
}

/// A message to append, already in its on-disk format so that writing it needs no extra copy.
#[derive(Debug, Clone)]
pub(crate) struct Append {
    pub(super) head: Head,
    pub(super) record: Bytes,
    /// The traffic class. `None` for the default class.
    pub(super) class: Option<Arc<TrafficClass>>,
}

/// Builds a batch of messages to append to a link's buffer. Adjacent messages share one memory
/// allocation, so add messages next to each other that will be removed at about the same time.
#[derive(Debug, Default)]
pub(crate) struct Appends {
    done: Vec<Append>,
    /// Encoded records that are not in `done` yet. `heads` has the end offset of each.
    bytes: Vec<u8>,
    heads: Vec<(Head, Option<Arc<TrafficClass>>, usize)>,
}

impl Appends {
    /// Adds a message. `write` must append its payload, which is about `size_hint` bytes long.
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

    /// Moves the pending records into one shared allocation. Later records start a new one.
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
    /// The encoded record, if it is in memory. If `None`, it is read from disk when it is to be
    /// sent.
    pub(super) bytes: Option<Bytes>,
    /// The record number in the log, if the message is on disk.
    pub(super) record: Option<u64>,
    /// Its place in the order of a replay. A message in memory shares it with the record before it.
    pub(super) position: u64,
    /// Orders the messages that share a position, for listing them. It wraps around.
    pub(super) rank: u32,
    /// Whether the message is out of its connection's line without being in flight: it waits for a
    /// retry, or for newer messages to be sent first.
    pub(super) is_parked: bool,
}

impl Buffered {
    /// Parses a record from disk. Returns `None` for a format written by a newer version.
    pub(super) fn read(record: u64, bytes: Bytes, is_latest: bool) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let head = Head::read(*kind, rest)?;
        let head = if is_latest { head.with_retain_flag(&bytes) } else { head };
        Some(Self { record: Some(record), ..Self::new(head, bytes) })
    }

    /// The message of `record`, with a logical time of at least `least_ms`.
    pub(super) fn not_before(least_ms: u64, Append { head, record, .. }: Append) -> Self {
        if head.order_ms() >= least_ms {
            return Self::new(head, record);
        }
        let (later, mut bytes) =
            (Head { logical_ms: NonZeroU64::new(least_ms), ..head }, Vec::new());
        later.write(&mut bytes);
        bytes.extend_from_slice(&head.payload(record));
        Self::new(later, bytes.into())
    }

    pub(super) fn new(head: Head, bytes: Bytes) -> Self {
        Self {
            head,
            size: bytes.len(),
            bytes: Some(bytes),
            record: None,
            position: 0,
            rank: 0,
            is_parked: false,
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_all_releases_are_read_and_written_alike() {
        // Lane 7, QoS 1, appended at 256 ms.
        let fields: &[u8] = b"\0\0\0\0\0\0\0\x07\x01\0\0\0\0\0\0\x01\0";
        // 0.1.0 wrote the first kind. 0.2.0 added the expiry time, and 0.5.0 the logical time.
        for (kind, times, ends_ms, order_ms) in [
            (0x11, &b""[..], None, 256),
            (0x13, b"\0\0\0\0\0\0\x02\0", Some(512), 256),
            (0x19, b"\0\0\0\0\0\0\x03\0", None, 768),
            (0x1B, b"\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0", Some(512), 768),
        ] {
            let header = [&[kind][..], fields, times].concat();
            let record = Bytes::from([&header[..], b"message"].concat());
            let head = Buffered::read(0, record.clone(), false).unwrap().head;
            assert_eq!((head.lane, head.qos, head.at_ms), (7, Qos::AtLeastOnce, 256));
            assert_eq!((head.ends_ms, head.order_ms()), (ends_ms, order_ms));
            assert_eq!(head.payload(record), "message");
            let mut written = Vec::new();
            head.write(&mut written);
            assert_eq!(written, header);
        }
    }
}
