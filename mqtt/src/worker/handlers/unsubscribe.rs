//! Removes subscriptions: for an UNSUBSCRIBE, and for an operator.

use std::num::NonZeroU16;

use spanmq_reason_code::ReasonCode;
use spanmq_state::command::SubscriptionChange;
use spanmq_topic::Subscription;

use super::{directory, filters, screening, sending};
use crate::worker::close_reason::Close;
use crate::worker::context::SlotCx;

pub(crate) fn on_unsubscribe(
    cx: &mut SlotCx<'_>,
    id: NonZeroU16,
    filters: &[String],
) -> Result<(), Close> {
    let filters = filters.iter().map(|text| filters::filter_of(cx, text)).collect();
    let codes = unsubscribe(cx, filters);
    // Send the UNSUBACK without waiting for Raft. The route removal is proposed at the end of
    // this tick, before the UNSUBACK reaches the socket.
    send_unsuback(cx, id, codes);
    Ok(())
}

/// Unsubscribes a session at an operator's request. `text` is the filter as the API lists it,
/// with the mountpoint, or else as the client wrote it.
pub(crate) fn unsubscribe_for(cx: &mut SlotCx<'_>, text: &str) -> Option<ReasonCode> {
    let session = &cx.slot.session;
    let is_listed = |filter: &Subscription| session.subscriptions().any(|it| it.0 == filter);
    let listed = Subscription::parse(text).ok().filter(is_listed);
    let filter = listed.map_or_else(|| filters::filter_of(cx, text), Ok);
    unsubscribe(cx, vec![filter]).pop()
}

/// Removes subscriptions and returns the UNSUBACK reason code for each filter.
pub(super) fn unsubscribe(
    cx: &mut SlotCx<'_>,
    filters: Vec<Result<Subscription, ReasonCode>>,
) -> Vec<ReasonCode> {
    let mut codes = Vec::with_capacity(filters.len());
    let mut stored = Vec::new();
    for filter in filters {
        let code = match filter {
            Err(code) => code,
            Ok(filter) if remove(cx, &filter) => {
                let text = filter.to_string();
                if spanmq_trace::is_on() {
                    let step = spanmq_trace::Step::new(spanmq_trace::Kind::Unsubscribed);
                    crate::worker::trace::client(&cx.slot.client, Some(&text), step);
                }
                stored.push(SubscriptionChange::Remove(text.into()));
                ReasonCode::SUCCESS
            }
            Ok(_) => ReasonCode::NO_SUBSCRIPTION_EXISTED,
        };
        codes.push(code);
    }
    cx.journal();
    if cx.slot.session.is_persistent() {
        directory::store_subscriptions(cx, stored);
    }
    codes
}

/// Sends an UNSUBACK, after the retained messages that are being read from disk for this
/// client. A link that syncs retained messages takes an UNSUBACK with no messages before it as
/// proof that none are stored.
fn send_unsuback(cx: &mut SlotCx<'_>, id: NonZeroU16, codes: Vec<ReasonCode>) {
    let is_reading = cx.slot.replays.as_deref_mut().is_some_and(|replays| replays.is_reading());
    let conn = cx.slot.conn.as_mut();
    let Some(conn) = conn.filter(|_| is_reading) else {
        return cx.write(|encoder, out| encoder.unsuback(id, &codes, out));
    };
    conn.subacks_pending += codes.len();
    let connection = conn.number;
    let later = cx.later();
    let send = move |cx: &mut SlotCx<'_>| {
        let Some(conn) = cx.slot.conn_numbered(connection) else { return };
        conn.subacks_pending -= codes.len();
        conn.resume_reading();
        sending::pump(cx);
        cx.write(|encoder, out| encoder.unsuback(id, &codes, out));
    };
    // Pass the UNSUBACK through the disk reader thread and this worker's mailbox. Both keep
    // order, so it is sent after the retained messages that are being read.
    let job = move || later.run(send);
    cx.worker.shared.ports.retained.read_in_background(Box::new(job));
}

/// Removes a subscription from the session and from the table. Returns whether it existed.
pub(super) fn remove(cx: &mut SlotCx<'_>, filter: &Subscription) -> bool {
    let Some(options) = cx.slot.session.unsubscribe(filter, &mut cx.worker.scratch.ops) else {
        return false;
    };
    if options.is_restored() && cx.slot.session.has_parked() {
        screening::doubt_queue(cx);
    }
    cx.worker.shared.metrics.subscriptions.add(-1);
    cx.slot.end_suspension(filter);
    cx.home.remove_route(cx.slot.subscriber(cx.key), filter);
    true
}
