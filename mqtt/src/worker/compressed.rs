//! Reads the input of a link connection that was offered compression (decision 32).

use spanmq_compress::{CHUNK_BYTES, Compressor, Decompressor, OfferResponse};

use super::mail::SlotKey;
use super::slot::{Conn, Inflow};
use super::{Close, Step, Worker};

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

impl Worker {
    /// Handles bytes read from a link connection that may use compression, which is one with an
    /// [`Inflow`]. Other connections use [`Self::on_packets`].
    pub(super) fn on_link_bytes(&mut self, key: SlotKey, number: u64, buf: &mut &[u8]) -> Step {
        self.begin();
        let now = self.cx.now;
        let Some(conn) = self.conn(key, number) else { return Step::End };
        conn.last_seen = now;
        let Some(mut inflow) = conn.inflow.take() else { return Step::End };
        if inflow.decompressor.is_none() {
            match OfferResponse::take(buf) {
                OfferResponse::Declined => return self.on_packets(key, number, buf),
                OfferResponse::Incomplete => {}
                OfferResponse::Accepted(effort) => {
                    conn.start_compressing(effort);
                    inflow.decompressor = Some(Decompressor::default());
                }
            }
        }
        let step = self.on_inflow(key, number, &mut inflow, buf);
        if inflow.packets.is_empty() {
            inflow.packets.shrink_to(2 * CHUNK_BYTES);
        }
        if let Some(conn) = self.conn(key, number) {
            conn.inflow = Some(inflow);
        }
        step
    }

    fn on_inflow(
        &mut self,
        key: SlotKey,
        number: u64,
        inflow: &mut Inflow,
        buf: &mut &[u8],
    ) -> Step {
        let Inflow { decompressor: Some(decompressor), packets } = inflow else {
            return Step::Read;
        };
        let mut work = 0;
        loop {
            // First handle the packets that an earlier call left over because of backpressure.
            if !packets.is_empty() {
                let mut rest = &packets[..];
                let step = self.on_packets(key, number, &mut rest);
                packets.drain(..packets.len() - rest.len());
                if step != Step::Read {
                    return step;
                }
            }
            if work >= TURN_BYTES && !buf.is_empty() {
                return Step::Pause;
            }
            let (unread, held) = (buf.len(), packets.len());
            if decompressor.read(buf, packets).is_err() {
                return self
                    .close(key, Close::protocol("a compressed packet is damaged or too large"));
            }
            if buf.len() == unread {
                return Step::Read;
            }
            work += CARRIER_WEIGHT.max(packets.len() - held);
        }
    }
}
