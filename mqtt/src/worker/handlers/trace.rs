//! Reports the steps of one session to the running traces. Unless noted, callers check
//! [`spanmq_trace::is_on`] first.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{Delivered, Message, Outgoing};
use spanmq_trace::{Kind, MARK_PROPERTY, SITE_PREFIX, Step, tracer};

use crate::codec::PublishIn;
use crate::ports::{Action, Client};
use crate::worker::context::SlotCx;
use crate::worker::trace::{at_subscriber, client, view, who};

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

/// Reports a publish that is not routed: it is `denied` by the rules, or else memory is short.
/// Needs no running trace.
#[cold]
pub(crate) fn unrouted(
    cx: &mut SlotCx<'_>,
    (topic, packet): (&str, &PublishIn<'_>),
    denied: Option<Action>,
) {
    if !spanmq_trace::is_on() {
        return;
    }
    let id = cx.worker.ids.next().0;

    let (publisher, &PublishIn { qos, retain, payload, .. }) = (who(&cx.slot.client), packet);
    let message = spanmq_trace::Message { id, topic, publisher, qos, retain, payload, mark: None };
    let why = || denied.map(|it| why_denied(cx, it, topic)).unwrap_or_default();
    let step = match denied {
        Some(_) => Step::new(Kind::Denied).detail(&why),
        None => Step::new(Kind::Refused).cause("low_memory"),
    };
    tracer().message(&message, step.client(publisher));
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
pub(crate) fn offered(cx: &mut SlotCx<'_>, message: &Message, delivered: Delivered) {
    let step = match delivered {
        Delivered::Queued | Delivered::Spilled => {
            Step::new(Kind::Queued).cause(cx.slot.conn.is_none().then_some("offline"))
        }
        Delivered::Dropped(reason) => Step::new(Kind::Dropped).cause(reason.label()),
        Delivered::Repeat => return,
    };
    if at_subscriber(message, &cx.slot.client, step) {
        cx.slot.session.list_dropped();
    }
}

/// Reports the traced messages that have left a session's queue without being sent. Call it even
/// without a trace, to end the session's list.
pub(crate) fn dropped(cx: &mut SlotCx<'_>) {
    let Some(dropped) = cx.slot.session.take_dropped().filter(|_| spanmq_trace::is_on()) else {
        return;
    };
    cx.slot.session.list_dropped();
    for (id, reason) in dropped {
        let step = Step::new(Kind::Dropped).client(who(&cx.slot.client)).cause(reason.label());
        tracer().followed(&id.0, step);
    }
}

/// Reports the messages that are about to be written. Removes their marks, and marks those that go
/// to a site.
#[cold]
pub(crate) fn outgoing(cx: &SlotCx<'_>, outgoing: &mut [Outgoing]) {
    let (client, bytes_max) = (&cx.slot.client, cx.slot.session.packet_size_max().unwrap_or(0));
    for packet in outgoing {
        let Outgoing::Publish(publish) = packet else { continue };
        let step = Step::new(Kind::Delivered).cause(publish.dup.then_some("again"));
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
    let detail =
        || if code.is_failure() { format!("reason code 0x{code:02X}") } else { String::new() };
    at_subscriber(message, &cx.slot.client, Step::new(Kind::Acknowledged).detail(&detail));
}
