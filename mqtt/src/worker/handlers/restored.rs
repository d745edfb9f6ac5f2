//! Ends the subscriptions from a backup that a client does not repeat (decision 91).

use std::time::Duration;

use super::unsubscribe;
use crate::worker::context::SlotCx;
use crate::worker::timers::Due;

/// How long a connected client has to repeat its restored subscriptions.
const UNCLAIMED_MAX: Duration = Duration::from_secs(3_600);

/// Starts that time for a new connection. Each connection has its own slot, and so its own timer.
pub(crate) fn start_timer(cx: &mut SlotCx<'_>) {
    if cx.slot.session.restored_filters().next().is_some() {
        cx.worker.timers.add(cx.worker.now + UNCLAIMED_MAX, cx.key, Due::Restored);
    }
}

pub(crate) fn end_unclaimed(cx: &mut SlotCx<'_>) {
    let filters = Vec::from_iter(cx.slot.session.restored_filters().cloned());
    let Some(first) = filters.first().filter(|_| cx.slot.conn.is_some()) else { return };
    if let Some(suppressed) = cx.worker.shared.log_limit.allow() {
        tracing::warn!(
            client_id = ?cx.slot.client.client_id, topic = ?first.to_string(), filters = filters.len(),
            waiting = cx.slot.session.parked_messages(), suppressed,
            "a client has not repeated restored subscriptions for an hour; they end with their messages"
        );
    }
    unsubscribe::unsubscribe(cx, filters.into_iter().map(Ok).collect());
}
