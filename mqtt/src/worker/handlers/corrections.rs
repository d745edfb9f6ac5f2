//! Keeps a session that has got a value as a correction from getting its live message as well
//! (decision 30).

use spanmq_session::{MatchedOptions, Message, MessageId, RetainFlag};

use crate::worker::context::SlotCx;
use crate::worker::replay::REMEMBERED_FOR;
use crate::worker::timers::Due;

/// Notes that the session has queued `value`, whose live message has the ID `live_id`.
pub(super) fn remember(cx: &mut SlotCx<'_>, value: &Message, live_id: MessageId) {
    if !cx.home.replayer.may_remember_correction(cx.worker.now) {
        return cx.worker.shared.metrics.retained_corrections_untracked.inc();
    }
    let is_first = cx.slot.corrections.is_none();
    cx.slot.corrections.get_or_insert_default().add(cx.worker.now, value.topic.clone(), live_id);
    if is_first {
        cx.worker.timers.add(cx.worker.now + REMEMBERED_FOR, cx.key, Due::Corrections);
    }
}

/// Whether the session has the value of a retained message already, as its last one on the topic. Call
/// it for each retained message that is about to be queued.
#[inline(never)] // Keeps the delivery of other messages small.
pub(super) fn has_overtaken(
    cx: &mut SlotCx<'_>,
    message: &Message,
    options: &MatchedOptions,
) -> bool {
    let live_id = cx.slot.corrections.as_mut().and_then(|it| it.take(&message.topic));
    // A new subscription gets the stored value in any case.
    live_id == Some(message.id) && options.retain != RetainFlag::Set && !cx.slot.unsaved
}

/// Forgets the session's old corrections, and sets a timer for the others.
pub(crate) fn expire(cx: &mut SlotCx<'_>) {
    cx.slot.corrections.take_if(|it| !it.expire(cx.worker.now));
    if cx.slot.corrections.is_some() {
        cx.worker.timers.add(cx.worker.now + REMEMBERED_FOR, cx.key, Due::Corrections);
    }
}
