//! Counts the messages that a session drops, reports those that are lost, and lists it while its queue is full.

use spanmq_session::{DropReason, Drops};

use super::trace;
use crate::worker::context::SlotCx;
use crate::worker::losses;

/// Counts a session's dropped messages, and marks it as full if they were overflow drops.
#[inline]
pub(crate) fn count(cx: &mut SlotCx<'_>, drops: &Drops) {
    count_with(cx, drops, None);
}

/// Like [`count`], if `drops` may include a message that was just dropped on `arrival`.
pub(crate) fn count_with(cx: &mut SlotCx<'_>, drops: &Drops, arrival: Option<DropReason>) {
    if drops.is_empty() {
        return;
    }
    cx.worker.shared.metrics.count_drops(drops);
    trace::dropped(cx, drops, arrival);
    if let Some(lost) = cx.slot.session.take_losses() {
        losses::of_session(cx.worker, cx.slot, &lost);
    }

    cx.slot.dropped += drops.iter().map(|(_, count)| u64::from(count)).sum::<u64>();
    if [DropReason::QueueFull, DropReason::Evicted].map(|reason| drops.get(reason)) == [0, 0] {
        return;
    }
    if let Some(replays) = &mut cx.slot.replays {
        replays.note_overflow();
    }
    mark_full(cx);
}

pub(crate) fn mark_full(cx: &mut SlotCx<'_>) {
    if cx.slot.full.replace(cx.worker.now).is_none() {
        cx.worker.full.push(cx.key);
    }
}
