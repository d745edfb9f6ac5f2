//! The sending side: what is worth compressing, and its carriers.

use std::time::Instant;

use flate2::{Compress, Compression, FlushCompress};

use crate::{CHUNK_BYTES, Effort, FIRST, FLUSH_END, HEAD};

/// Less than this, such as a few acknowledgements, would grow.
const BYTES_MIN: usize = 32;
/// What a carrier may add to a chunk that does not shrink.
const GROWTH_MAX: usize = 128;
/// With [`Effort::Limited`]: input per second, and after a pause.
const BYTES_PER_S: f64 = 256.0 * 1024.0;
const BURST_BYTES: f64 = 2048.0 * 1024.0;
/// Writes from this size on are skipped after one of them has not shrunk by 3 %. In smaller ones the topics
/// shrink, whatever the payload is.
const LARGE_BYTES: usize = 2 * 1024;
/// So many times the bytes of that write are skipped, up to a limit.
const SKIP_FACTOR: usize = 16;
const SKIP_BYTES_MAX: usize = 1 << 20;

/// One direction of one connection. It takes about 400 kB from its first carrier on.
#[derive(Debug)]
pub struct Compressor {
    stream: Option<Compress>,
    effort: Effort,
    chunk_bytes: usize,
    /// Input that the effort allows. One write may overdraw it.
    credit: f64,
    credited_at: Instant,
    to_skip: usize,
}

impl Compressor {
    /// `None` if the peer's packets of at most `packet_bytes_max` are too small for carriers.
    #[must_use]
    pub fn new(effort: Effort, packet_bytes_max: usize, now: Instant) -> Option<Self> {
        let room = packet_bytes_max.checked_sub(GROWTH_MAX).filter(|room| *room >= GROWTH_MAX)?;
        Some(Self {
            stream: None,
            effort,
            chunk_bytes: room.min(CHUNK_BYTES),
            credit: BURST_BYTES,
            credited_at: now,
            to_skip: 0,
        })
    }

    /// The carriers of whole packets, given in pieces. `None`: they are to be sent as they are.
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
            .all(|chunk| carry(stream, chunk, &mut carriers).is_some());
        if !is_whole {
            // A new stream refers to nothing before it, so the peer can go on reading.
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

/// Appends the carrier of one chunk.
fn carry(stream: &mut Compress, chunk: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut deflated = Vec::with_capacity(chunk.len() + GROWTH_MAX);
    stream.compress_vec(chunk, &mut deflated, FlushCompress::Sync).ok()?;
    // A full buffer means that the flush has not ended.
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
