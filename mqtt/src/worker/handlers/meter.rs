//! Charges the connections of other clusters' links to this cluster's caps, and limits what their
//! retained sync may download (decision 57).
//!
//! Output is paced as bytes and not as messages. A reader takes an UNSUBACK as proof that no further
//! retained message exists, so the UNSUBACK must wait behind the messages.

use std::time::Duration;

use spanmq_reason_code::ReasonCode;
use spanmq_session::CloseCause;

use super::sending;
use crate::worker::close_reason::{Close, CloseReason};
use crate::worker::context::SlotCx;
use crate::worker::output::Metering;
use crate::worker::slot::Conn;
use crate::worker::timers::Due;

/// The reason string of the CONNACK or DISCONNECT for a reader whose link has no volume left.
pub(crate) const VOLUME_USED_UP: &str = "the cap of the remote's link to this cluster is used up";

const COUNT_PERIOD: Duration = Duration::from_secs(1);

/// The longest interval between two searches for the link of a connection.
const SEARCH_PERIOD_MAX: Duration = Duration::from_secs(30);

/// Maximum bytes that a paced connection is granted in one housekeeping pass.
const GRANT_BYTES_MAX: usize = 256 << 10;

impl Conn {
    /// Adds the bytes since the last call to the link's cap.
    pub(crate) fn count_for_link(&mut self) {
        let Some(metering) = &mut self.output.metering else { return };
        let Some(meter) = &metering.meter else { return };
        let (traffic, (sent, received)) = (self.socket.traffic(), metering.counted);
        metering.counted = (traffic.written, traffic.received.max(received));
        if !meter.count(metering.counted.0 - sent, metering.counted.1 - received) {
            metering.meter = None;
        }
    }
}

/// Starts the accounting of a new connection, if it belongs to a link.
pub(crate) fn start(cx: &mut SlotCx<'_>) {
    let (link_in, now) = (&cx.worker.shared.ports.link_in, cx.worker.now);
    let Some(conn) = cx.slot.conn.as_mut().filter(|_| link_in.is_link(&cx.slot.client.client_id))
    else {
        return;
    };
    let metering =
        Metering { meter: None, counted: (0, 0), opened_at: now, due_at: now, pacer: None };
    conn.output.metering = Some(Box::new(metering));
    meter(cx);
}

/// Renews the connection's allowance if that is due.
pub(crate) fn on_timer(cx: &mut SlotCx<'_>) -> Result<(), Close> {
    let Some(metering) = cx.slot.conn.as_ref().and_then(|it| it.output.metering.as_ref()) else {
        return Ok(());
    };
    let (is_due, was_paced) = (metering.due_at <= cx.worker.now, metering.pacer.is_some());
    if let Some(close) = is_due.then(|| meter(cx)).flatten() {
        return Err(close);
    }
    if was_paced {
        // Refill the output at once, so that no UNSUBACK gets ahead of the next messages.
        sending::pump(cx);
    }
    Ok(())
}

/// Counts the connection's bytes, renews its allowance and sets the next timer. Returns why the
/// connection must end, if it must.
fn meter(cx: &mut SlotCx<'_>) -> Option<Close> {
    let now = cx.worker.now;
    let conn = cx.slot.conn.as_mut()?;
    let metering = conn.output.metering.as_mut()?;
    if metering.meter.is_none() {
        metering.meter = cx.worker.shared.ports.link_in.meter(&cx.slot.client);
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
    cx.worker.timers.add(metering.due_at, cx.key, Due::Meter);
    if metering.meter.as_ref().is_some_and(|it| it.is_used_up()) {
        let code = Some(ReasonCode::SERVER_BUSY);
        return Some(Close::new(code, VOLUME_USED_UP, CloseReason::Slow, CloseCause::Broken));
    }
    // Only answers to requests can pile up beyond one message.
    let message_bytes_max = u64::from(cx.worker.limits.retained_message_bytes_max);
    let held = metering.pacer.as_ref()?.held_bytes() as u64;
    conn.output.release_paced();
    (held > 2 * (cx.worker.limits.output_bytes_max + message_bytes_max)).then(Close::slow)
}
