//! Describes the session of an absent client, shortens its queue, and reports its end (decision 92).

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::absent::SessionFacts;
use spanmq_session::{DropReason, Overflow, QueuePart};
use spanmq_trace::Cause;

use super::{drops, memory};
use crate::clock::{expiry_clock_ms_at, since_start_ms};
use crate::lifetimes::{LostQueue, is_site};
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
    let messages = dropped.get(DropReason::Evicted);
    if messages > 0
        && let Some(suppressed) = cx.worker.shared.loss_log_limit.allow()
    {
        tracing::warn!(
            client_id = ?cx.slot.client.client_id, messages, suppressed,
            "the node is short of room, so a client that has long been absent lost its oldest messages"
        );
    }
}

/// Reports a session that has expired or is ended for room. Call it before any session is removed,
/// and after shared groups have taken their messages back.
pub(crate) fn report_end(cx: &SlotCx<'_>, cause: Option<Cause>) {
    let (slot, shared) = (&*cx.slot, &cx.worker.shared);
    if slot.conn.is_some() || !slot.session.is_persistent() {
        return;
    }
    let (now, was_early) = (Instant::now(), cause == Some(Cause::NoRoomForSession));
    // The cause does not tell, because the leader or the returning client may notice an expiry first.
    if !was_early && slot.ends_at.is_none_or(|at| at > now) {
        return;
    }
    let metrics = &shared.metrics;
    if was_early { &metrics.sessions_ended_early } else { &metrics.sessions_expired }.inc();
    // Nobody was promised the QoS 0 messages, so they are no loss.
    let qos0 = slot.session.qos0_for_it_alone();
    metrics.dropped[DropReason::Offline as usize].add(qos0 as u64);
    let messages = slot.session.queued_for_it_alone().count() - qos0
        + slot.session.waiting_count(QueuePart::InFlight);
    if messages == 0 {
        return;
    }
    metrics.dropped[DropReason::SessionEnded as usize].add(messages as u64);
    let client_id = slot.client.client_id.clone();
    if let Some(suppressed) = shared.loss_log_limit.allow() {
        let what = if was_early { "was ended for room" } else { "has expired" };
        let away_s = away(slot, cx.worker).unwrap_or_default().as_secs();
        tracing::warn!(
            ?client_id,
            messages,
            away_s,
            suppressed,
            "a session {what}, and its queued messages are lost"
        );
    }
    shared.lost_queues.lock().note(now, LostQueue { client_id, messages, was_early });
}
