//! Cuts a client's input into packets, passes each to its handler, and routes what the client publishes.

use super::Worker;
use super::close_reason::Close;
use super::handlers::publish::{self, Accepted};
use super::handlers::{packets, pauses};
use super::mail::SlotKey;
use super::properties::LastProperties;
use super::slot::Step;
use crate::codec::{self, kind};

/// One read can have more small publishes than a subscriber's queue holds, so they are written in
/// portions of this many.
const WRITE_EVERY: u64 = 256;

impl Worker {
    /// Handles the complete packets at the start of `input`, and returns the bytes consumed.
    pub(crate) fn on_bytes(&mut self, key: SlotKey, number: u64, input: &[u8]) -> (usize, Step) {
        let mut rest = input;
        let step = self.guarded(key, |worker| match worker.conn(key, number) {
            Some(conn) if conn.inflow.is_some() => worker.on_link_bytes(key, number, &mut rest),
            _ => worker.on_packets(key, number, &mut rest),
        });
        (input.len() - rest.len(), step.unwrap_or(Step::End))
    }

    pub(super) fn on_packets(&mut self, key: SlotKey, number: u64, buf: &mut &[u8]) -> Step {
        self.begin();
        let (now, rulings_max) = (self.cx.now, self.cx.shared.ports.authorize.rulings_max());
        let Some(conn) = self.conn(key, number) else { return Step::End };
        conn.last_seen = now;
        let (version, limit, before) =
            (conn.version(), conn.listener.config.packet_bytes_max, buf.len());
        let (mut publishes, mut last) = (0, LastProperties::default());
        let step = loop {
            let frame = match codec::cut(buf, limit) {
                Ok(Some(frame)) if frame.is_complete(buf.len()) => frame,
                Ok(_) => break Step::Read,
                Err(bad) => break self.close(key, Close::bad_packet(bad)),
            };
            let Some(mut cx) = self.at(key) else { break Step::End };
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
            match self.conn(key, number) {
                None => break Step::End,
                Some(conn) if conn.output.io.is_wr_backpressure() => break Step::Drain,
                Some(_) => {}
            }
        };
        self.count_read(key, number, publishes, before - buf.len());
        step
    }

    /// Updates the counters once per read, not per packet, because all workers share them.
    fn count_read(&mut self, key: SlotKey, number: u64, publishes: u64, bytes: usize) {
        self.cx.outbox.count_read(publishes, bytes);
        if publishes > 0 {
            self.cx.shared.metrics.publishes_received.add(publishes);
        }
        self.cx.shared.metrics.bytes_received.add(bytes as u64);
        if let Some(conn) = self.conn(key, number) {
            conn.activity.messages_received += publishes;
            conn.activity.bytes_received += bytes as u64;
        }
    }

    #[inline]
    pub(super) fn conn(&mut self, key: SlotKey, number: u64) -> Option<&mut super::slot::Conn> {
        self.homes.slot_mut(key)?.conn_numbered(number)
    }
}
