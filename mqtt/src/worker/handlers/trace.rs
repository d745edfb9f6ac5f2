//! Reports the steps of one session to the running traces. Unless noted, callers check
//! [`spanmq_trace::is_on`] first.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{Delivered, DropReason, Drops, Message, Outgoing};
use spanmq_trace::{Cause, Kind, MARK_PROPERTY, SITE_PREFIX, Step, tracer};

use crate::codec::PublishIn;
use crate::ports::{Action, Client};
use crate::worker::close_reason::Close;
use crate::worker::context::SlotCx;
use crate::worker::slot::{Conn, Slot};
use crate::worker::trace::{at_subscriber, cause_of_drop, client, view, who};

#[cold]
pub(crate) fn connected(cx: &SlotCx<'_>, clean_start: bool) {
    let Some(conn) = &cx.slot.conn else { return };
    let detail = || {
        let Client { peer, listener, username, .. } = &*cx.slot.client;
        format!(
            "{}on {listener}, user {}, clean start {clean_start}, session expiry {} s, keep-alive {} s",
            peer.map(|it| format!("from {it} ")).unwrap_or_default(),
            username.as_deref().unwrap_or("-"),
            cx.slot.session.meta().expiry.interval(),
            conn.keep_alive_s,
        )
    };
    client(&cx.slot.client, None, Step::new(Kind::Connected).detail(&detail));
}

#[cold]
pub(crate) fn disconnected(who: &Client, conn: &Conn, close: Close) {
    let (cause, text) = close.traced();
    let cause = match cause {
        Cause::TcpClosed if conn.socket.is_revoked.get() => Cause::Revoked,
        Cause::TcpClosed if conn.socket.is_redirected() => Cause::RelayClosed,
        Cause::TcpClosed if who.listener.starts_with("ssl:") => Cause::SslClosed,
        cause => cause,
    };
    client(who, None, Step::new(Kind::Disconnected).cause(cause).detail(&|| text.to_owned()));
}

/// Reports the end of a persistent session, and the messages that any session loses at its end.
#[cold]
pub(crate) fn session_ended(cx: &mut SlotCx<'_>, cause: Option<Cause>) {
    if cx.slot.session.is_persistent() {
        client(&cx.slot.client, None, Step::new(Kind::SessionEnded).cause(cause));
    }
    let drops = cx.slot.session.take_drops();
    dropped(cx, &drops, None);
    let ids = Vec::from_iter(cx.slot.session.queued_for_it_alone().map(|id| id.0));
    let step = Step::new(Kind::Dropped).cause(Cause::SessionEnded);
    tracer().lost(who(&cx.slot.client), (ids.len(), &ids), step);
}

/// Reports a step of the session's will, if it has one. Needs no running trace.
pub(crate) fn will(slot: &Slot, step: Step<'_>) {
    if let Some(will) = &slot.will {
        client(&slot.client, Some(&will.topic), step);
    }
}

/// Why a publish is not routed.
#[derive(Clone, Copy)]
pub(crate) enum Unrouted {
    /// The rules deny it.
    Denied(Action),
    Other(Kind, Cause),
}

/// Needs no running trace.
#[cold]
pub(crate) fn unrouted(
    cx: &mut SlotCx<'_>,
    (topic, packet): (&str, &PublishIn<'_>),
    why: Unrouted,
) {
    if !spanmq_trace::is_on() {
        return;
    }
    let id = cx.worker.ids.next().0;

    let (publisher, &PublishIn { qos, retain, payload, .. }) = (who(&cx.slot.client), packet);
    let message = spanmq_trace::Message { id, topic, publisher, qos, retain, payload, mark: None };
    let report = |step: Step<'_>| _ = tracer().message(&message, step.client(publisher));
    match why {
        Unrouted::Denied(it) => {
            report(Step::new(Kind::Denied).detail(&|| why_denied(cx, it, topic)))
        }
        Unrouted::Other(Kind::Denied, cause) => report(Step::new(Kind::Denied).cause(cause)),
        Unrouted::Other(kind, cause) => {
            report(Step::new(Kind::Received));
            tracer().followed(&id, Step::new(kind).cause(cause));
        }
    }
}

fn why_denied(cx: &SlotCx<'_>, action: Action, topic: &str) -> String {
    let refusal = cx.slot.ruling(action, topic).and_then(|ruling| ruling.refusal.as_ref());
    let of_rules = || cx.worker.shared.ports.authorize.why_not(&cx.slot.client, action, topic);
    refusal.map_or_else(of_rules, |refusal| refusal.why.clone())
}

/// Reports the result of one filter of a SUBSCRIBE. `why` is the reason for a refusal, unless the
/// rules are.
#[cold]
pub(crate) fn subscribed(
    cx: &SlotCx<'_>,
    (action, filter): (Action, &str),
    code: ReasonCode,
    why: Option<&'static str>,
) {
    let detail = || match code.is_failure() {
        true => why.map_or_else(|| why_denied(cx, action, filter), str::to_owned),
        false => format!("QoS {}", u8::from(code)),
    };
    let kind = if code.is_failure() { Kind::SubscribeRefused } else { Kind::Subscribed };
    let mounted = crate::mountpoint::mounted(cx.slot.client.mountpoint(), filter);
    client(&cx.slot.client, Some(&mounted), Step::new(kind).detail(&detail));
}

#[cold]
pub(crate) fn offered(
    cx: &mut SlotCx<'_>,
    message: &Message,
    delivered: Delivered,
    is_shared: bool,
) {
    let step = match delivered {
        Delivered::Queued | Delivered::Spilled | Delivered::Surplus { .. } => {
            Step::new(Kind::Queued).cause(cx.slot.conn.is_none().then_some(Cause::Offline))
        }
        // Another member of the group may still get it.
        Delivered::Dropped(DropReason::QueueFull) if is_shared => {
            Step::new(Kind::NotSent).cause(Cause::QueueFull)
        }
        Delivered::Dropped(reason) => Step::new(Kind::Dropped).cause(cause_of_drop(reason)),
        Delivered::Repeat => return,
    };
    if at_subscriber(message, &cx.slot.client, step) {
        cx.slot.session.list_dropped();
    }
}

/// Reports the messages that have left a session's queue without being sent. `drops` also counts a
/// message that was just dropped on `arrival`, which [`offered`] has reported. Call it even without a
/// trace, to end the session's list.
pub(crate) fn dropped(cx: &mut SlotCx<'_>, drops: &Drops, arrival: Option<DropReason>) {
    let listed = cx.slot.session.take_dropped();
    if !spanmq_trace::is_on() {
        return;
    }
    if listed.is_some() {
        cx.slot.session.list_dropped();
    }
    for (reason, count) in drops.iter() {
        let listed = listed.iter().flatten().filter(|it| it.1 == reason);
        let ids = Vec::from_iter(listed.map(|(id, _)| id.0));
        let count = count as usize - usize::from(arrival == Some(reason));
        let step = Step::new(Kind::Dropped).cause(cause_of_drop(reason));
        tracer().lost(who(&cx.slot.client), (count, &ids), step);
    }
}

/// Reports the messages that are about to be written. Removes their marks, and marks those that go
/// to a site.
#[cold]
pub(crate) fn outgoing(cx: &SlotCx<'_>, outgoing: &mut [Outgoing]) {
    let (client, bytes_max) = (&cx.slot.client, cx.slot.session.packet_size_max().unwrap_or(0));
    for packet in outgoing {
        let Outgoing::Publish(publish) = packet else { continue };
        // Without this cause, the reader would wait for an acknowledgement.
        let is_downgraded = publish.packet_id.is_none() && publish.message.qos != publish.qos;
        let cause = publish.dup.then_some(Cause::Again).or(is_downgraded.then_some(Cause::Qos0));
        let step = Step::new(Kind::Delivered).cause(cause);
        let is_traced = at_subscriber(&publish.message, client, step);
        let mark = Some(&*client.client_id)
            .filter(|id| is_traced && id.starts_with(SITE_PREFIX))
            .and_then(|site| tracer().mark(&view(&publish.message), site));
        if view(&publish.message).mark.is_some() {
            let properties = &mut Arc::make_mut(&mut publish.message).properties;
            properties.user.retain(|it| *it.0 != *MARK_PROPERTY);
        }
        if let Some(mark) = mark
            && publish.message.weight() + mark.len() <= bytes_max
        {
            let properties = &mut Arc::make_mut(&mut publish.message).properties;
            properties.user.push((MARK_PROPERTY.into(), mark.into()));
        }
    }
}

/// Reports a PUBACK or PUBREC, before the session handles it.
#[cold]
pub(crate) fn acknowledged(cx: &SlotCx<'_>, packet_id: u16, code: ReasonCode) {
    let Some(message) = cx.slot.session.in_flight_as(packet_id) else { return };
    let detail = || format!("reason code 0x{code:02X}");
    let step = match code.is_failure() {
        true => Step::new(Kind::Dropped).cause(Cause::Rejected).detail(&detail),
        false => Step::new(Kind::Acknowledged),
    };
    at_subscriber(message, &cx.slot.client, step);
}
