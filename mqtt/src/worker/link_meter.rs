//! Charges the connections of other clusters' links to this cluster's caps, and limits what their
//! retained sync may download (decision 57).
//!
//! Output is paced as bytes and not as messages. A reader takes an UNSUBACK as proof that no further
//! retained message exists, so the UNSUBACK must wait behind the messages.

use std::time::Duration;

use spanmq_reason_code::ReasonCode;
use spanmq_session::CloseCause;

use super::Worker;
use super::close_reason::{Close, CloseReason};
use super::mail::SlotKey;
use super::output::Metering;
use super::slot::Conn;
use super::timers::Due;

/// The reason string of the CONNACK or DISCONNECT for a reader whose link has no volume left.
pub(crate) const VOLUME_USED_UP: &str = "the cap of the remote's link to this cluster is used up";
const COUNT_PERIOD: Duration = Duration::from_secs(1);
/// The longest interval between two searches for the link of a connection.
const SEARCH_PERIOD_MAX: Duration = Duration::from_secs(30);
/// Maximum bytes that a paced connection is granted in one housekeeping pass.
const GRANT_BYTES_MAX: usize = 256 << 10;

impl Conn {
    /// Adds the bytes since the last call to the link's cap.
    pub(super) fn count_for_link(&mut self) {
        let Some(metering) = &mut self.output.metering else { return };
        let Some(meter) = &metering.meter else { return };
        let (traffic, (sent, received)) = (self.socket.traffic(), metering.counted);
        metering.counted = (traffic.written, traffic.received.max(received));
        if !meter.count(metering.counted.0 - sent, metering.counted.1 - received) {
            metering.meter = None;
        }
    }
}

impl Worker {
    /// Starts the accounting of a new connection, if it belongs to a link.
    pub(super) fn start_metering(&mut self, key: SlotKey) {
        let (link_in, now) = (&self.shared.ports.link_in, self.now);
        let slot = self.homes.slot_mut(key).filter(|it| link_in.is_link(&it.client.client_id));
        let Some(conn) = slot.and_then(|slot| slot.conn.as_mut()) else { return };
        let metering =
            Metering { meter: None, counted: (0, 0), opened_at: now, due_at: now, pacer: None };
        conn.output.metering = Some(Box::new(metering));
        self.meter(key);
    }

    pub(super) fn on_meter_timer(&mut self, key: SlotKey) {
        let Some(metering) = self.homes.output(key).and_then(|it| it.metering.as_ref()) else {
            return;
        };
        let (is_due, was_paced) = (metering.due_at <= self.now, metering.pacer.is_some());
        match is_due.then(|| self.meter(key)).flatten() {
            Some(close) => _ = self.close(key, close),
            // Refill the output at once, so that no UNSUBACK gets ahead of the next messages.
            None if was_paced => self.pump(key),
            None => {}
        }
    }

    /// Counts the connection's bytes, renews its allowance and sets the next timer. Returns why the
    /// connection must end, if it must.
    fn meter(&mut self, key: SlotKey) -> Option<Close> {
        let (slot, now) = (self.homes.slot_mut(key)?, self.now);
        let conn = slot.conn.as_mut()?;
        let metering = conn.output.metering.as_mut()?;
        if metering.meter.is_none() {
            metering.meter = self.shared.ports.link_in.meter(&slot.client);
        }
        conn.count_for_link();
        let is_stalled = conn.output.io.is_wr_backpressure();
        let metering = conn.output.metering.as_mut()?;
        let allowance = metering.meter.as_ref().and_then(|it| it.allowance());
        if allowance.is_some() || metering.pacer.is_some() {
            let bytes = allowance.unwrap_or(usize::MAX).min(GRANT_BYTES_MAX);
            metering.pacer.get_or_insert_default().allow(if is_stalled { 0 } else { bytes });
        }
        metering.due_at = now
            + match (&metering.pacer, &metering.meter) {
                (Some(_), _) => Duration::from_millis(1),
                (None, Some(_)) => COUNT_PERIOD,
                (None, None) => (now - metering.opened_at).clamp(COUNT_PERIOD, SEARCH_PERIOD_MAX),
            };
        self.timers.add(metering.due_at, key, Due::Meter);
        if metering.meter.as_ref().is_some_and(|it| it.is_used_up()) {
            let code = Some(ReasonCode::SERVER_BUSY);
            return Some(Close::new(code, VOLUME_USED_UP, CloseReason::Slow, CloseCause::Broken));
        }
        // Only answers to requests can pile up beyond one message.
        let message_bytes_max = u64::from(self.limits.retained_message_bytes_max);
        let held = metering.pacer.as_ref()?.held_bytes() as u64;
        conn.output.release_paced();
        (held > 2 * (self.limits.output_bytes_max + message_bytes_max)).then(Close::slow)
    }
}
