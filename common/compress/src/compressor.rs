//! The sending side: decides whether a write is worth compressing, and packs it into carriers
//! (PUBLISH packets with compressed data).

use std::time::Instant;

use flate2::{Compress, Compression, FlushCompress};

use crate::{CHUNK_BYTES, Effort, FIRST, FLUSH_END, HEAD};

/// Writes below this size, such as a few acknowledgements, are sent uncompressed, because
/// compression would make them larger.
const BYTES_MIN: usize = 32;
/// Maximum number of bytes by which an incompressible chunk grows when it is compressed and wrapped
/// in a PUBLISH packet.
const GROWTH_MAX: usize = 128;
/// Rate limit of [`Effort::Limited`], in input bytes: the sustained rate and the burst size.
const BYTES_PER_S: f64 = 256.0 * 1024.0;
const BURST_BYTES: f64 = 2048.0 * 1024.0;
/// If a write of at least this size shrinks by less than 3 %, large writes are sent uncompressed
/// for a while. Smaller writes are still compressed, because their topics compress well.
const LARGE_BYTES: usize = 2 * 1024;
/// After a write that did not compress, this many times its size (at most `SKIP_BYTES_MAX`) is sent
/// uncompressed before large writes are compressed again.
const SKIP_FACTOR: usize = 16;
const SKIP_BYTES_MAX: usize = 1 << 20;

/// Compresses the outgoing packets of one connection. Allocates about 400 kB on first use.
#[derive(Debug)]
pub struct Compressor {
    stream: Option<Compress>,
    effort: Effort,
    chunk_bytes: usize,
    /// Token bucket: input bytes that may still be compressed. One write may overdraw it.
    credit: f64,
    credited_at: Instant,
    to_skip: usize,
}

impl Compressor {
    /// Creates a compressor. Returns `None` if `packet_bytes_max`, the receiver's packet size
    /// limit, is too small for packets with compressed data.
    #[must_use]
    pub fn new(effort: Effort, packet_bytes_max: usize, now: Instant) -> Option<Self> {
        let space =
            packet_bytes_max.checked_sub(GROWTH_MAX).filter(|space| *space >= GROWTH_MAX)?;
        Some(Self {
            stream: None,
            effort,
            chunk_bytes: space.min(CHUNK_BYTES),
            credit: BURST_BYTES,
            credited_at: now,
            to_skip: 0,
        })
    }

    /// Compresses `pieces`, which together must form whole MQTT packets, into PUBLISH packets that
    /// carry the compressed data. Returns `None` if the pieces should be sent uncompressed.
    pub fn compress(&mut self, now: Instant, pieces: &[&[u8]]) -> Option<Vec<u8>> {
        let bytes = pieces.iter().map(|piece| piece.len()).sum();
        if !self.is_worthwhile(now, bytes) {
            return None;
        }
        let stream =
            self.stream.get_or_insert_with(|| Compress::new(Compression::default(), false));
        let mut carriers = Vec::new();
        let is_whole = pieces
            .concat()
            .chunks(self.chunk_bytes)
            .all(|chunk| append_carrier(stream, chunk, &mut carriers).is_some());
        if !is_whole {
            // Compression failed, so discard the deflate stream: its later output could refer to
            // data that the receiver never got.
            self.stream = None;
        } else if bytes >= LARGE_BYTES && carriers.len() > bytes - bytes / 32 {
            self.to_skip = SKIP_BYTES_MAX.min(bytes.saturating_mul(SKIP_FACTOR));
        }
        is_whole.then_some(carriers)
    }

    fn is_worthwhile(&mut self, now: Instant, bytes: usize) -> bool {
        if bytes < BYTES_MIN {
            return false;
        }
        if bytes >= LARGE_BYTES && self.to_skip > 0 {
            self.to_skip = self.to_skip.saturating_sub(bytes);
            return false;
        }
        let passed = now.saturating_duration_since(std::mem::replace(&mut self.credited_at, now));
        self.credit = BURST_BYTES.min(self.credit + passed.as_secs_f64() * BYTES_PER_S);
        let is_allowed = self.credit > 0.0 || self.effort == Effort::Unlimited;
        self.credit -= if is_allowed { bytes as f64 } else { 0.0 };
        is_allowed
    }
}

/// Compresses one chunk, and appends it to `out` as the payload of a PUBLISH packet.
fn append_carrier(stream: &mut Compress, chunk: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut deflated = Vec::with_capacity(chunk.len() + GROWTH_MAX);
    stream.compress_vec(chunk, &mut deflated, FlushCompress::Sync).ok()?;
    // If the output buffer is full, deflate may not have flushed everything, so fail.
    let payload =
        deflated.strip_suffix(&FLUSH_END).filter(|_| deflated.len() < deflated.capacity())?;
    out.push(FIRST);
    let mut remaining = HEAD.len() + payload.len();
    while remaining >= 0x80 {
        out.push(remaining as u8 | 0x80);
        remaining >>= 7;
    }
    out.push(remaining as u8);
    out.extend_from_slice(&HEAD);
    out.extend_from_slice(payload);
    Some(())
}
