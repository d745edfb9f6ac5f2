//! Reads the input of a link connection that was offered compression (decision 32).

use spanmq_compress::{CHUNK_BYTES, Compressor, Decompressor, OfferResponse};

use super::slot::{Conn, Inflow};
use super::{Close, Step};

/// After this many decompressed bytes, a connection lets the worker serve other connections,
/// because one socket read may expand to megabytes.
const TURN_BYTES: usize = 256 * 1024;
/// Each compressed packet counts as at least this many bytes towards `TURN_BYTES`, the amount that
/// a connection may process before it yields.
const CARRIER_WEIGHT: usize = 256;

impl Conn {
    fn start_compressing(&mut self, effort: spanmq_compress::Effort) {
        let packet_bytes_max = self.encoder.packet_max.map_or(usize::MAX, |bytes| bytes as usize);
        self.output.compressor =
            Compressor::new(effort, packet_bytes_max, std::time::Instant::now()).map(Box::new);
    }
}

impl Inflow {
    /// Reads the client's response to the offer, unless it has already accepted. Returns whether it
    /// has declined, so that its input is not compressed.
    pub(super) fn is_declined(&mut self, conn: &mut Conn, buf: &mut &[u8]) -> bool {
        if self.decompressor.is_none() {
            match OfferResponse::take(buf) {
                OfferResponse::Declined => return true,
                OfferResponse::Incomplete => {}
                OfferResponse::Accepted(effort) => {
                    conn.start_compressing(effort);
                    self.decompressor = Some(Decompressor::default());
                }
            }
        }
        false
    }

    /// Passes the decompressed packets to `handle`, and keeps those that it leaves unread.
    pub(super) fn drain(&mut self, handle: impl FnOnce(&mut &[u8]) -> Step) -> Step {
        if self.packets.is_empty() {
            return Step::Read;
        }
        let mut rest = &self.packets[..];
        let step = handle(&mut rest);
        self.packets.drain(..self.packets.len() - rest.len());
        step
    }

    /// Decompresses the next part of `buf`, and adds its weight to the `work` of this turn. Returns
    /// the connection's next step if the turn is over.
    ///
    /// # Errors
    /// The reason to close the connection, if its input is damaged.
    pub(super) fn decompress(
        &mut self,
        buf: &mut &[u8],
        work: &mut usize,
    ) -> Result<Option<Step>, Close> {
        let Some(decompressor) = &mut self.decompressor else { return Ok(Some(Step::Read)) };
        if *work >= TURN_BYTES && !buf.is_empty() {
            return Ok(Some(Step::Pause));
        }
        let (unread, held) = (buf.len(), self.packets.len());
        if decompressor.read(buf, &mut self.packets).is_err() {
            return Err(Close::protocol("a compressed packet is damaged or too large"));
        }
        if buf.len() == unread {
            return Ok(Some(Step::Read));
        }
        *work += CARRIER_WEIGHT.max(self.packets.len() - held);
        Ok(None)
    }

    /// Frees the excess of an empty buffer.
    pub(super) fn shrink(&mut self) {
        if self.packets.is_empty() {
            self.packets.shrink_to(2 * CHUNK_BYTES);
        }
    }
}
