//! Encodes records as a batch of Kafka's message format 2.

use std::io::Write as _;

use bytes::BufMut as _;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

use super::record::{KafkaRecord, MessageId};
use super::wire::ProducerId;
use crate::config::KafkaCompression;

const HEADER_BYTES: usize = 61;
/// The length field counts the bytes from this offset.
const LENGTH_END: usize = 12;
/// The checksum covers the bytes from this offset.
const CHECKSUM_END: usize = 21;

/// The producer ID of a partition, and the sequence number of its next record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sequence {
    pub(super) producer: ProducerId,
    pub(super) next: i32,
}

impl Sequence {
    /// Skips `count` records. The numbers wrap from `i32::MAX` to 0.
    pub(super) fn advance(&mut self, count: usize) {
        self.next = self.next.wrapping_add(count as i32) & i32::MAX;
    }
}

/// An encoded batch. It is kept unchanged for as long as Kafka may have stored it.
pub(super) struct Batch {
    /// Tells this batch from later ones of its partition.
    pub(super) serial: u64,
    pub(super) ids: Vec<MessageId>,
    pub(super) bytes: Vec<u8>,
    /// The number of transmissions that may have stored the batch.
    pub(super) in_doubt: u32,
}

impl Batch {
    pub(super) fn new(
        serial: u64,
        records: &[&KafkaRecord],
        sequence: Option<Sequence>,
        compression: KafkaCompression,
    ) -> Self {
        let first_ms = records.first().map_or(0, |record| record.timestamp_ms);
        let mut plain = Vec::with_capacity(records.iter().map(|it| it.framed_bytes()).sum());
        for (offset, record) in records.iter().enumerate() {
            put_record(&mut plain, record, record.timestamp_ms - first_ms, offset as i64);
        }
        // Send data that does not shrink as it is, so that the batch stays within its size limit.
        let packed = compress(compression, &plain).filter(|(_, it)| it.len() < plain.len());
        let (codec, payload) = packed.unwrap_or((0, plain));
        let Sequence { producer, next } =
            sequence.unwrap_or(Sequence { producer: (-1, -1), next: -1 });
        let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
        // The base offset and the leader epoch are set by the broker.
        bytes.put_i64(0);
        bytes.put_i32((HEADER_BYTES - LENGTH_END + payload.len()) as i32);
        bytes.put_i32(-1);
        // The format version, and room for the checksum.
        bytes.put_u8(2);
        bytes.put_u32(0);
        bytes.put_i16(codec);
        bytes.put_i32(records.len() as i32 - 1);
        bytes.put_i64(first_ms);
        bytes.put_i64(records.iter().map(|it| it.timestamp_ms).max().unwrap_or(0));
        bytes.put_i64(producer.0);
        bytes.put_i16(producer.1);
        bytes.put_i32(next);
        bytes.put_i32(records.len() as i32);
        bytes.put_slice(&payload);
        let checksum = crc32c::crc32c(&bytes[CHECKSUM_END..]);
        bytes[CHECKSUM_END - 4..CHECKSUM_END].copy_from_slice(&checksum.to_be_bytes());
        Self { serial, ids: records.iter().map(|it| it.id).collect(), bytes, in_doubt: 0 }
    }
}

fn put_record(out: &mut Vec<u8>, record: &KafkaRecord, delta_ms: i64, offset: i64) {
    let headers = record.headers.iter();
    let headers = headers.flat_map(|(name, value)| [Some(name.as_bytes()), value.as_deref()]);
    let (content, count) = ([record.key.as_deref(), Some(&record.value)], record.headers.len());
    let length = |field: Option<&[u8]>| field.map_or(-1, |bytes| bytes.len() as i64);
    let lengths = content.into_iter().chain(headers.clone()).map(length);
    let numbers = [delta_ms, offset, count as i64].into_iter().chain(lengths);
    put_varint(out, (1 + numbers.map(varint_bytes).sum::<usize>() + record.bytes()) as i64);
    // A record has no attributes.
    out.push(0);
    put_varint(out, delta_ms);
    put_varint(out, offset);
    let put_field = |out: &mut Vec<u8>, field: Option<&[u8]>| {
        put_varint(out, length(field));
        out.extend_from_slice(field.unwrap_or_default());
    };
    content.into_iter().for_each(|field| put_field(out, field));
    put_varint(out, count as i64);
    headers.for_each(|field| put_field(out, field));
}

fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

fn varint_bytes(number: i64) -> usize {
    (zigzag(number) | 1).ilog2() as usize / 7 + 1
}

fn put_varint(out: &mut Vec<u8>, number: i64) {
    let mut rest = zigzag(number);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Returns Kafka's number of the codec, and the compressed bytes.
fn compress(compression: KafkaCompression, plain: &[u8]) -> Option<(i16, Vec<u8>)> {
    match compression {
        KafkaCompression::None => None,
        KafkaCompression::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
            encoder.write_all(plain).ok()?;
            Some((1, encoder.finish().ok()?))
        }
        KafkaCompression::Snappy => Some((2, snap::raw::Encoder::new().compress_vec(plain).ok()?)),
        KafkaCompression::Lz4 => {
            // The blocks are independent by default, which Kafka requires.
            let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
            encoder.write_all(plain).ok()?;
            Some((3, encoder.finish().ok()?))
        }
    }
}
