//! Cuts a client's input into packets, passes each to its handler, and routes what the client publishes.

use crate::codec::{self, kind};
use crate::worker::Worker;
use crate::worker::close_reason::Close;
use crate::worker::context::WorkerCx;
use crate::worker::handlers::publish::{self, Accepted};
use crate::worker::handlers::{packets, pauses};
use crate::worker::mail::SlotKey;
use crate::worker::properties::LastProperties;
use crate::worker::slot::{Conn, Step};

/// One read can have more small publishes than a subscriber's queue holds, so they are written in
/// portions of this many.
const WRITE_EVERY: u64 = 256;

impl Worker {
    /// Handles the complete packets at the start of `input`, and returns the bytes consumed.
    pub(crate) fn on_bytes(&mut self, key: SlotKey, number: u64, input: &[u8]) -> (usize, Step) {
        let mut rest = input;
        let step = self.guarded(key, |worker| match worker.homes.conn(key, number) {
            Some(conn) if conn.inflow.is_some() => worker.on_link_bytes(key, number, &mut rest),
            _ => worker.on_packets(key, number, &mut rest),
        });
        (input.len() - rest.len(), step.unwrap_or(Step::End))
    }

    /// Handles bytes read from a link connection that may use compression, which is one with an
    /// `inflow`. Other connections use [`Self::on_packets`].
    fn on_link_bytes(&mut self, key: SlotKey, number: u64, buf: &mut &[u8]) -> Step {
        self.cx.begin();
        let Some(conn) = self.homes.conn(key, number) else { return Step::End };
        conn.last_seen = self.cx.now;
        let Some(mut inflow) = conn.inflow.take() else { return Step::End };
        if inflow.is_declined(conn, buf) {
            return self.on_packets(key, number, buf);
        }
        let mut work = 0;
        let step = loop {
            // First handle the packets that an earlier call left over because of backpressure.
            let step = inflow.drain(|packets| self.on_packets(key, number, packets));
            if step != Step::Read {
                break step;
            }
            match inflow.decompress(buf, &mut work) {
                Ok(None) => {}
                Ok(Some(step)) => break step,
                Err(close) => break self.close(key, close),
            }
        };
        inflow.shrink();
        if let Some(conn) = self.homes.conn(key, number) {
            conn.inflow = Some(inflow);
        }
        step
    }

    fn on_packets(&mut self, key: SlotKey, number: u64, buf: &mut &[u8]) -> Step {
        self.cx.begin();
        let (now, rulings_max) = (self.cx.now, self.cx.shared.ports.authorize.rulings_max());
        let Some(conn) = self.homes.conn(key, number) else { return Step::End };
        conn.last_seen = now;
        let (version, limit, before) =
            (conn.version(), conn.listener.config.packet_bytes_max, buf.len());
        let (mut publishes, mut last) = (0, LastProperties::default());
        let step = loop {
            let frame = match codec::cut(version, buf, limit) {
                Ok(Some(frame)) if frame.is_complete(buf.len()) => frame,
                Ok(_) => break Step::Read,
                Err(bad) => break self.close(key, Close::bad_packet(bad)),
            };
            let Some(mut cx) = self.homes.at(&mut self.cx, key) else { break Step::End };
            if let Some(step) = pauses::before_packet(&mut cx, (version, frame), buf, rulings_max) {
                break step;
            }
            let (bytes, rest) = buf.split_at(frame.total);
            let handled = if frame.kind() == kind::PUBLISH {
                publishes += 1;
                publish::on_publish(&mut cx, version, frame, bytes, &mut last)
            } else {
                packets::on_packet(&mut cx, version, frame, bytes).map(|()| None)
            };
            *buf = rest;
            match handled {
                Ok(Some(Accepted { message, epoch, source, owner })) => {
                    self.publish(&message, epoch, &source, owner);
                    if publishes % WRITE_EVERY == 0 {
                        self.pump_dirty();
                    }
                }
                Ok(None) => {}
                Err(close) => break self.close(key, close),
            }
            match self.homes.conn(key, number) {
                None => break Step::End,
                Some(conn) if conn.output.io.is_wr_backpressure() => break Step::Drain,
                Some(_) => {}
            }
        };
        count_read(&mut self.cx, self.homes.conn(key, number), publishes, before - buf.len());
        step
    }
}

/// Updates the counters once per read, not per packet, because all workers share them.
#[inline]
fn count_read(worker: &mut WorkerCx, conn: Option<&mut Conn>, publishes: u64, bytes: usize) {
    worker.outbox.count_read(publishes, bytes);
    if publishes > 0 {
        worker.shared.metrics.publishes_received.add(publishes);
    }
    worker.shared.metrics.bytes_received.add(bytes as u64);
    if let Some(conn) = conn {
        conn.activity.messages_received += publishes;
        conn.activity.bytes_received += bytes as u64;
    }
}
