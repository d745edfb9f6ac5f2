//! Describes the session of an absent client, and shortens its queue (decision 92).

use std::time::Duration;

use spanmq_session::Overflow;
use spanmq_session::absent::SessionFacts;

use super::{drops, memory};
use crate::clock::{expiry_clock_ms_at, since_start_ms};
use crate::lifetimes::is_site;
use crate::worker::context::{SlotCx, WorkerCx};
use crate::worker::slot::Slot;

/// Typical memory for a session without subscriptions: its slot, its client, and its entries in the
/// directory and in the journal's index.
const SESSION_BYTES: u64 = 4 << 10;
/// How many of those entries hold the client ID.
const ID_COPIES: u64 = 3;

fn away(slot: &Slot, worker: &WorkerCx) -> Option<Duration> {
    let left_ms = slot.session.meta().offline_since_ms.filter(|_| slot.conn.is_none())?;
    let now_ms = since_start_ms(expiry_clock_ms_at(worker.now), Some(left_ms));
    Some(Duration::from_millis(now_ms.saturating_sub(left_ms)))
}

/// Whether the session may give way when the node's room ends.
pub(crate) fn is_overdue(slot: &Slot, worker: &WorkerCx) -> bool {
    let expiry = slot.session.meta().expiry;
    away(slot, worker).is_some_and(|away| worker.limits.written.is_overdue(expiry, away))
        && !is_site(&slot.client.client_id)
        && slot.will_due.is_none_or(|at| at <= worker.now)
}

pub(crate) fn facts(slot: &Slot, worker: &WorkerCx) -> SessionFacts {
    let (session, client_id) = (&slot.session, slot.client.client_id.clone());
    SessionFacts {
        away: away(slot, worker),
        is_overdue: is_overdue(slot, worker),
        has_returned: (!slot.recovered).then_some(slot.has_returned),
        own_memory: SESSION_BYTES
            + ID_COPIES * client_id.len() as u64
            + slot.connection_bytes()
            + session.subscription_bytes(),
        queue_memory: session.queue_memory_bytes(),
        queued_bytes: session.held_bytes() + session.spilled_bytes(),
        client_id,
    }
}

/// Drops the older half of the queue, unless the operator prefers refusals to losses.
pub(crate) fn halve_queue(cx: &mut SlotCx<'_>) {
    if cx.worker.limits.overflow == Overflow::DropNewest {
        return;
    }
    cx.slot.session.halve_queue(&mut cx.worker.scratch.ops);
    let dropped = cx.slot.session.take_drops();
    drops::count(cx, &dropped);
    cx.journal();
    memory::charge_offline(cx);
}
