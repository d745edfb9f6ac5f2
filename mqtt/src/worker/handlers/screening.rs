//! Keeps messages from a client that may not read them (A7, decision 83).
//!
//! A message leaves a session only if it was checked after the last change of the client's rights. A
//! new message is checked when it arrives, and is *withheld* if the rules deny it. One that was queued
//! before the change is checked before it is sent, and is *parked* if they deny it.

use spanmq_session::{Message, QoS};

use super::leftovers;
use crate::worker::context::SlotCx;
use crate::worker::trace;

/// Applies the client's present rights to all that it has yet to get. Call it whenever they may have
/// changed, after its subscriptions were suspended.
pub(crate) fn on_rights_changed(cx: &mut SlotCx<'_>) {
    cx.slot.find_narrowed(&*cx.worker.shared.ports.authorize);
    cx.slot.replays.iter_mut().for_each(|it| it.doubt());
    doubt_queue(cx);
}

pub(super) fn doubt_queue(cx: &mut SlotCx<'_>) {
    cx.slot.session.doubt_queue();
    if cx.slot.session.needs_screening() {
        cx.mark_dirty();
    }
}

/// Whether a new message for a subscription with this QoS may enter the queue.
#[inline(always)]
pub(super) fn admits(cx: &mut SlotCx<'_>, message: &Message, qos: QoS) -> bool {
    cx.slot.narrowed.is_none() || admits_narrowed(cx, message, qos)
}

#[inline(never)]
fn admits_narrowed(cx: &mut SlotCx<'_>, message: &Message, qos: QoS) -> bool {
    let rules = &*cx.worker.shared.ports.authorize;
    if cx.slot.withholds(rules, &message.topic, qos) {
        count_withheld(cx, message);
        return false;
    }
    // New rules are in force before the session is told. The message must not overtake parked ones
    // that they allow.
    let screened_at = cx.slot.narrowed.as_ref().map(|it| it.screened_at);
    if cx.slot.session.has_parked() && screened_at != Some(rules.revision_for(&cx.slot.client)) {
        doubt_queue(cx);
    }
    true
}

pub(crate) fn count_withheld(cx: &SlotCx<'_>, message: &Message) {
    cx.worker.shared.metrics.messages_withheld.inc();
    trace::withheld(message, &cx.slot.client);
}

/// Lets `queue` add messages that were admitted earlier. Those that are denied now are parked.
pub(super) fn requeue<T>(cx: &mut SlotCx<'_>, queue: impl FnOnce(&mut SlotCx<'_>) -> T) -> T {
    let narrowed = cx.slot.narrowed.take();
    let result = queue(cx);
    cx.slot.narrowed = narrowed;
    doubt_queue(cx);
    result
}

/// Parks the doubted messages in memory that the client may not read, or has not subscribed to since a
/// restore.
#[inline(never)]
pub(super) fn screen_queue(cx: &mut SlotCx<'_>) {
    let unclaimed = cx.slot.session.claim_restored(&mut cx.worker.scratch.ops);
    leftovers::pass_on(cx, unclaimed.left_over, Vec::new());
    let rules = &*cx.worker.shared.ports.authorize;
    if let Some(narrowed) = cx.slot.narrowed.as_mut().filter(|_| !cx.slot.session.has_parked()) {
        narrowed.screened_at = rules.revision_for(&cx.slot.client);
    }
    let mut denied = Vec::new();
    for (seq, message, qos) in cx.slot.session.doubted() {
        if !cx.slot.may_read(rules, &message.topic, qos) {
            trace::parked(message, &cx.slot.client);
            denied.push(seq);
        }
    }
    cx.worker.shared.metrics.messages_parked.add(denied.len() as u64);
    denied.extend(unclaimed.waiting);
    cx.slot.session.park(denied, &mut cx.worker.scratch.ops);
    cx.journal();
}
