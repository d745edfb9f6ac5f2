//! Decides whether a message enters a session's queue, is a duplicate, or must be refused.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{Delivered, DropReason, Drops, MatchedOptions, Message, QoS};

use super::{corrections, drops, memory, screening, surplus, trace};
use crate::ports::BUSY;
use crate::worker::context::SlotCx;
use crate::worker::slot::Residence;
use crate::worker::trace::{cause_of_refusal, not_sent};

/// Whether the session is to get the message now. It is not if the rules forbid that, or if the session
/// is still moving to this worker: the message is then buffered, or refused if the buffer is full.
#[inline(always)]
pub(super) fn is_due(
    cx: &mut SlotCx<'_>,
    message: &Arc<Message>,
    options: &MatchedOptions,
    ticket: Option<u32>,
) -> bool {
    if !screening::admits(cx, message, options.qos) {
        return false;
    }
    let Residence::Expected(buffer) = &mut cx.slot.residence else { return true };
    match buffer.push(message, options, ticket) {
        true => cx.worker.tickets.hold(ticket),
        false => refuse(cx, (message, options), ticket, BUSY),
    }
    false
}

/// Refuses a message that its sender may repeat. If that is a peer, the session takes nothing more from
/// the peer's current pass. Shared groups have no order to keep.
#[cold]
fn refuse(
    cx: &mut SlotCx<'_>,
    (message, options): (&Arc<Message>, &MatchedOptions),
    ticket: Option<u32>,
    code: ReasonCode,
) {
    not_sent(message, &cx.slot.client, cause_of_refusal(code));
    if let Some(pass) = cx.worker.tickets.pass_of(ticket).filter(|_| options.shared.is_none()) {
        cx.worker.shared.passes.note_refusal(pass, cx.slot.session.client_id());
    }
    cx.worker.tickets.refuse(ticket, code);
}

/// Whether the message could overtake one that the session has refused.
#[cold]
fn follows_refusal(cx: &SlotCx<'_>, message: &Message, ticket: Option<u32>) -> bool {
    let Some(pass) = cx.worker.tickets.pass_of(ticket) else { return false };
    // A will may use the reserve of the disk, and must not wait behind messages that may not.
    let is_exempt = message.id.is_will() && cx.home.shared.is_short_of_space();
    !is_exempt && cx.worker.shared.passes.has_refused(pass, cx.slot.session.client_id())
}

/// Adds the message to the session's queue, and returns the reason if the session has dropped it. If
/// the session has had it before, `ticket` waits until that copy is replicated.
#[inline]
pub(super) fn enqueue(
    cx: &mut SlotCx<'_>,
    message: &Arc<Message>,
    options: &MatchedOptions,
    ticket: Option<u32>,
) -> Option<DropReason> {
    // Check for duplicates only on non-shared subscriptions. A message for a shared group takes
    // a single path, so moving the session cannot duplicate it; if it arrives again, it is a
    // deliberate redelivery.
    let plain = options.shared.is_none();
    if plain && cx.slot.seen.as_ref().is_some_and(|seen| seen.contains(&message.id)) {
        cx.home.store.await_copies(ticket, &mut cx.worker.tickets);
        return None;
    }
    if message.retain && plain && corrections::has_overtaken(cx, message, options) {
        // The session's next worker may get this message too.
        cx.slot.residence.note_received(message.id);
        cx.home.store.await_copies(ticket, &mut cx.worker.tickets);
        return None;
    }
    let qos = message.qos.min(options.qos);
    let is_awaited = ticket.is_some() && qos.is_acknowledged();
    if is_awaited && cx.slot.unsaved {
        refuse(cx, (message, options), ticket, BUSY);
        return None;
    }
    let tickets = &mut cx.worker.tickets;
    let (once, client_id) = (plain && qos == QoS::ExactlyOnce, cx.slot.session.client_id());
    // Skip the journal's duplicate check for retained messages (they have no ticket), because
    // each new subscription must get them.
    let is_journaled = || ticket.is_some() && cx.home.shared.has_received(message.id, client_id);
    let is_duplicate = if once {
        cx.home.qos2_history.had(message.id, message.repeated, client_id) || is_journaled()
    } else {
        plain && is_awaited && cx.home.shared.store.is_resent(cx.worker.now, message, client_id)
    };
    if is_duplicate {
        // If the write of the first delivery has failed, the journal has no body for it. The queue may
        // have spilled it, or may do so before the session is written again.
        let session = &cx.slot.session;
        let may_lack_body =
            cx.slot.unsaved || session.spilled_messages() + session.parked_messages() > 0;
        if may_lack_body && cx.home.store.is_enabled() {
            cx.home.store.journal_body(message, None, tickets);
            cx.home.qos2_history.bodies_rewritten += 1;
        }
        cx.home.store.await_copies(ticket, tickets);
        return None;
    }
    if is_awaited && let Some(code) = refusal(cx, message, plain, ticket) {
        refuse(cx, (message, options), ticket, code);
        return None;
    }
    let delivered = deliver(cx, message, options);
    if once && !matches!(delivered, Delivered::Dropped(_)) {
        cx.home.qos2_history.note(message.id, message.repeated, cx.slot.session.client_id());
    }
    if plain && cx.slot.residence.is_frozen() && !matches!(delivered, Delivered::Dropped(_)) {
        cx.slot.residence.note_received(message.id);
    }
    after_offer(cx, (delivered, !plain), message, ticket)
}

#[inline(always)]
fn deliver(cx: &mut SlotCx<'_>, message: &Arc<Message>, options: &MatchedOptions) -> Delivered {
    match cx.slot.session.deliver(cx.worker.now, message, options, &mut cx.worker.scratch.ops) {
        Delivered::Surplus { is_spilled } => surplus::note(cx, message, is_spilled),
        delivered => delivered,
    }
}

/// The reason to refuse a new QoS 1 or 2 message, if any. A lack of space comes first, because it can
/// last for days, and a peer would retry a message that is refused as busy.
#[inline]
fn refusal(
    cx: &mut SlotCx<'_>,
    message: &Message,
    plain: bool,
    ticket: Option<u32>,
) -> Option<ReasonCode> {
    if cx.slot.session.is_persistent()
        && cx.home.store.is_enabled()
        && let Some(code) = cx.home.shared.space_refusal((cx.worker.now, cx.slot), message, !plain)
    {
        return Some(code);
    }
    let may_follow = plain && cx.worker.shared.passes.has_refusals();
    (may_follow && follows_refusal(cx, message, ticket)).then_some(BUSY)
}

/// Updates the metrics and the journal, and schedules sending, after a session has queued or
/// dropped a message.
#[inline]
fn after_offer(
    cx: &mut SlotCx<'_>,
    (delivered, is_shared): (Delivered, bool),
    message: &Arc<Message>,
    ticket: Option<u32>,
) -> Option<DropReason> {
    if spanmq_trace::is_on() {
        trace::offered(cx, message, delivered, is_shared);
    }

    let (mut dropped, is_offline) = (None, cx.slot.conn.is_none());
    // Collect the session's drop counts now, unless it queued the message for a connected
    // client: then `pump` collects them when it sends.
    let drops = if delivered == Delivered::Queued && cx.slot.conn.is_some() {
        Drops::default()
    } else {
        cx.slot.session.take_drops()
    };
    match delivered {
        Delivered::Queued if is_offline => {}
        Delivered::Queued => cx.mark_dirty(),
        Delivered::Spilled | Delivered::Surplus { .. } => {}
        Delivered::Repeat => cx.home.store.await_copies(ticket, &mut cx.worker.tickets),
        Delivered::Dropped(reason) => dropped = Some(reason),
    }
    let ops = &mut cx.worker.scratch.ops;
    if !ops.is_empty() && cx.home.store.journal(cx.key, cx.slot, ops) {
        cx.home.store.journal_body(
            message,
            ticket.filter(|_| message.qos.is_acknowledged()),
            &mut cx.worker.tickets,
        );
    }
    if cx.worker.lagging.is_watching() {
        cx.worker.lagging.note(cx.worker.now, (cx.key, cx.slot), message);
    }
    drops::count_with(cx, &drops, dropped);
    if is_offline && delivered == Delivered::Queued {
        memory::charge_offline(cx);
    }
    dropped
}
