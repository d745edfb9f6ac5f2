//! Gives a message to a session, behind the retained messages that must precede it.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{
    DropReason, JournalOp, MatchedOptions, Message, MessageId, Overflow, QoS, Redispatch,
    RetainFlag, SessionExport,
};
use spanmq_topic::Subscription;
use spanmq_trace::{Cause, Kind};
use tokio::sync::oneshot;

use super::{corrections, queueing, replays, screening};
use crate::ports::Outcome;
use crate::worker::context::SlotCx;
use crate::worker::slot::{Buffer, Buffered, Residence};
use crate::worker::{losses, trace};

/// Delivers the message to the session. If a persistent session drops it because its queue is full
/// (`drop_newest`), the publisher gets a refusal. Any other loss is only reported.
#[inline(always)]
pub(crate) fn deliver(
    cx: &mut SlotCx<'_>,
    message: &Arc<Message>,
    options: &MatchedOptions,
    ticket: Option<u32>,
) {
    if offer(cx, message, options, ticket) == Some(DropReason::QueueFull) {
        on_full_queue(cx, message.qos.min(options.qos), options, ticket);
    }
}

#[cold]
fn on_full_queue(cx: &mut SlotCx<'_>, qos: QoS, options: &MatchedOptions, ticket: Option<u32>) {
    let is_refused = ticket.is_some()
        && cx.slot.session.is_persistent()
        && cx.worker.limits.overflow == Overflow::DropNewest;
    if qos.is_acknowledged() && !is_refused {
        losses::of_session(cx.worker, cx.slot, &LossCounts::of(LossReason::QueueFull, 1));
    }
    if options.shared.is_some() {
        cx.worker.shared.metrics.count_drop(DropReason::QueueFull);
    }
    if cx.slot.session.is_persistent() {
        cx.worker.tickets.refuse(ticket, ReasonCode::QUOTA_EXCEEDED);
    }
}

/// Tries to add the message to the session's inbox. Returns the reason if the session dropped it.
#[inline]
pub(crate) fn offer(
    cx: &mut SlotCx<'_>,
    message: &Arc<Message>,
    options: &MatchedOptions,
    ticket: Option<u32>,
) -> Option<DropReason> {
    if !queueing::is_due(cx, message, options, ticket) {
        return None;
    }
    let is_live = cx.slot.replays.is_some() && options.retain != RetainFlag::Set;
    if is_live && !replays::precede_live(cx, message, options) {
        trace::not_sent(message, &cx.slot.client, Cause::Superseded);
        return None;
    }
    queueing::enqueue(cx, message, options, ticket)
}

/// Gives the session a topic's stored `value` as a correction. Its live message has the ID `live_id`.
pub(crate) fn correct(
    cx: &mut SlotCx<'_>,
    value: &Arc<Message>,
    live_id: MessageId,
    options: &MatchedOptions,
) {
    if cx.slot.corrections.as_ref().is_some_and(|it| it.live_id(&value.topic) == Some(live_id))
        || !screening::admits(cx, value, options.qos)
    {
        return;
    }
    let spilled = cx.slot.session.spilled_messages();
    let dropped = offer(cx, value, options, None);
    if let Residence::Expected(buffer) = &mut cx.slot.residence {
        return buffer.mark_as_correction(value.id, live_id);
    }
    cx.worker.shared.metrics.retained_corrections.inc();
    // The live message will be acknowledged without a second copy, so this one must be safe. The body
    // of a spilled message is lost if its write fails.
    if dropped.is_none() && cx.slot.session.spilled_messages() == spilled {
        corrections::remember(cx, value, live_id);
    }
}

/// Follows `late`, a retained message that one session has got out of order, with its topic's newer
/// value, if there is one.
fn correct_late_value(cx: &mut SlotCx<'_>, late: &Message, options: &MatchedOptions) {
    let (last, _) = cx.worker.stamp_of(late, 0);
    let stored = cx.worker.shared.ports.retained.stamp(&late.topic);
    if cx.home.replayer.doubt_until_stored(cx.worker.now, &late.topic, last, stored) {
        return;
    }
    let newer = stored.filter(|it| it.replaces(&last));
    if let Some((value, live_id)) =
        newer.and_then(|it| cx.worker.stored_value(late.topic.clone(), it.at_ms))
    {
        correct(cx, &value, live_id, options);
    }
}

/// Appends the messages of an old queue to a session. The result tells whether they are stored.
pub(crate) fn take_old_queue(
    cx: &mut SlotCx<'_>,
    queue: &SessionExport,
) -> Option<oneshot::Receiver<bool>> {
    if cx.slot.unsaved {
        return None;
    }
    screening::requeue(cx, |cx| append_old_queue(cx, queue))
}

fn append_old_queue(cx: &mut SlotCx<'_>, queue: &SessionExport) -> Option<oneshot::Receiver<bool>> {
    let (messages, mut last_values) = (queue.by_id(), BTreeMap::new());
    for op in &queue.ops {
        let JournalOp::Enqueued(entry) = op else { continue };
        let message = messages.get(&entry.message)?;
        if entry.qos == QoS::ExactlyOnce
            && cx.home.shared.has_received(entry.message, &queue.client_id)
        {
            continue;
        }
        let retain = if entry.retain { RetainFlag::Set } else { RetainFlag::Clear };
        let (ids, shared) = (entry.ids.clone(), entry.shared.clone());
        let options = MatchedOptions { qos: entry.qos, retain, ids, shared };
        deliver(cx, message, &options, None);
        if message.retain && options.shared.is_none() {
            last_values.insert(message.topic.as_str(), (message, options));
        }
    }
    for (message, options) in last_values.into_values() {
        correct_late_value(cx, message, &options);
    }
    Some(cx.home.store.when_stored())
}

/// Gives a session that is about to move the shared-group messages back that are still being
/// passed to other members. Its next owner rewrites the journal without them, so a crash would
/// otherwise lose them. If another member still accepts such a message, it is delivered twice.
pub(crate) fn cancel_redeliveries(cx: &mut SlotCx<'_>) {
    for back in cx.home.groups.redeliveries.cancel(cx.key) {
        cx.worker.shared.metrics.redeliveries_cancelled.inc();
        settle(cx, back, false);
    }
}

/// Ends the redelivery of a session's message. Unless another member has `taken` it, it returns.
pub(crate) fn settle(cx: &mut SlotCx<'_>, back: Redispatch, taken: bool) {
    if !taken && !put_back(cx, &back) {
        cx.worker.shared.metrics.count_drop(DropReason::Offline);
        losses::of_group_message(cx.worker, (&back.message, &back.filter), LossReason::NoMember);
        trace::message(&back.message, Kind::Dropped, Some(Cause::NoMember));
    }
    cx.worker.scratch.ops.extend(back.op);
    cx.journal();
}

fn put_back(cx: &mut SlotCx<'_>, back: &Redispatch) -> bool {
    // Ask the session, because a suspended subscription is not in the table.
    let options = cx.slot.session.subscription(&Subscription::Shared((*back.filter).clone()));
    let Some(options) = options.and_then(|it| it.matched(false)) else { return false };
    let options = options.for_shared(back.filter.clone());
    screening::requeue(cx, |cx| deliver(cx, &back.message, &options, None));
    true
}

/// Delivers the messages that were buffered during the move. Messages whose IDs are in `seen`
/// are skipped as duplicates, here and until the last barrier of the move.
pub(crate) fn deliver_buffered(cx: &mut SlotCx<'_>, buffer: Buffer, seen: HashSet<MessageId>) {
    cx.slot.seen = Some(seen);
    for Buffered { message, options, ticket, live_id } in buffer.into_deliveries() {
        match live_id {
            Some(live_id) => correct(cx, &message, live_id, &options),
            None => deliver(cx, &message, &options, ticket),
        }
        if let Some(ticket) = ticket {
            cx.worker.answer(ticket, Outcome::Held);
        }
    }
}
