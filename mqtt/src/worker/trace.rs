//! Reports the steps of clients and messages to the running traces. Callers check
//! [`spanmq_trace::is_on`] first, so that nothing here runs without a trace.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{Delivered, Message, Outgoing};
use spanmq_trace::{Kind, MARK_PROPERTY, SITE_PREFIX, Step, Who, tracer};

use super::Worker;
use super::mail::SlotKey;
use crate::codec::PublishIn;
use crate::ports::{Action, Client, Outcome};

fn who(client: &Client) -> Who<'_> {
    Who { id: &client.client_id, ip: client.peer.map(|peer| peer.ip()) }
}

fn view(message: &Message) -> spanmq_trace::Message<'_> {
    let is_linked = message.origin.link().is_some() || message.from.starts_with(SITE_PREFIX);
    let mark = message.properties.user.iter().rfind(|it| is_linked && *it.0 == *MARK_PROPERTY);
    spanmq_trace::Message {
        id: message.id.0,
        topic: &message.topic,
        publisher: Who { id: &message.from, ip: message.publisher.peer.map(|peer| peer.ip()) },
        qos: message.qos.as_u8(),
        retain: message.retain,
        payload: &message.payload,
        mark: mark.map(|it| &*it.1),
    }
}

#[cold]
pub(super) fn message(message: &Message, kind: Kind, cause: Option<&str>) {
    tracer().message(&view(message), Step::new(kind).cause(cause));
}

/// Reports a step of a message at one of its subscribers.
#[cold]
pub(super) fn at_subscriber(message: &Message, client: &Client, step: Step<'_>) -> bool {
    tracer().message(&view(message), step.client(who(client)))
}

/// Reports a message that the rules do not let a subscriber receive. Needs no running trace.
#[cold]
pub(super) fn withheld(message: &Message, client: &Client) {
    if spanmq_trace::is_on() {
        at_subscriber(message, client, Step::new(Kind::Denied).cause("may_not_receive"));
    }
}

#[cold]
pub(super) fn client(client: &Client, filter: Option<&str>, step: Step<'_>) {
    tracer().client(who(client), filter, step);
}

impl Worker {
    #[cold]
    pub(super) fn trace_connected(&self, key: SlotKey, clean_start: bool) {
        let Some(slot) = self.homes.slot(key) else { return };
        let Some(conn) = &slot.conn else { return };
        let detail = || {
            let Client { peer, listener, username, .. } = &*slot.client;
            format!(
                "{}on {listener}, user {}, clean start {clean_start}, session expiry {} s, keep-alive {} s",
                peer.map(|it| format!("from {it} ")).unwrap_or_default(),
                username.as_deref().unwrap_or("-"),
                slot.session.meta().expiry.interval(),
                conn.keep_alive_s,
            )
        };
        client(&slot.client, None, Step::new(Kind::Connected).detail(&detail));
    }

    #[cold]
    pub(super) fn trace_received(&mut self, message: &Message, ticket: Option<u32>) {
        let (view, link) = (view(message), message.origin.link().map(|link| &**link));
        if tracer().message(&view, Step::new(Kind::Received).client(view.publisher).link(link)) {
            self.traced_tickets.extend(ticket.map(|ticket| (ticket, message.id)));
        }
    }

    /// Reports the outcome of a ticket, if it is the refusal of a traced message.
    #[cold]
    pub(super) fn trace_outcome(&mut self, ticket: u32, outcome: Outcome) {
        if let (Some(id), Outcome::Refused(code)) =
            (self.traced_tickets.remove(&ticket), outcome.for_publisher())
        {
            tracer().followed(
                &id.0,
                Step::new(Kind::Refused).detail(&|| format!("reason code 0x{code:02X}")),
            );
        }
    }

    /// Reports a publish that is not routed: it is `denied` by the rules, or else memory is short.
    /// Needs no running trace.
    #[cold]
    pub(super) fn trace_unrouted(
        &mut self,
        key: SlotKey,
        (topic, packet): (&str, &PublishIn<'_>),
        denied: Option<Action>,
    ) {
        if !spanmq_trace::is_on() {
            return;
        }
        let id = self.ids.next().0;
        let Some(slot) = self.homes.slot(key) else { return };
        let (publisher, &PublishIn { qos, retain, payload, .. }) = (who(&slot.client), packet);
        let message =
            spanmq_trace::Message { id, topic, publisher, qos, retain, payload, mark: None };
        let why = || denied.map(|it| self.why_denied(key, it, topic)).unwrap_or_default();
        let step = match denied {
            Some(_) => Step::new(Kind::Denied).detail(&why),
            None => Step::new(Kind::Refused).cause("low_memory"),
        };
        tracer().message(&message, step.client(publisher));
    }

    fn why_denied(&self, key: SlotKey, action: Action, topic: &str) -> String {
        let Some(slot) = self.homes.slot(key) else { return String::new() };
        let refusal = slot.ruling(action, topic).and_then(|ruling| ruling.refusal.as_ref());
        let of_rules = || self.shared.ports.authorize.why_not(&slot.client, action, topic);
        refusal.map_or_else(of_rules, |refusal| refusal.why.clone())
    }

    /// Reports the result of one filter of a SUBSCRIBE. `why` is the reason for a refusal, unless the
    /// rules are.
    #[cold]
    pub(super) fn trace_subscribe(
        &self,
        key: SlotKey,
        (action, filter): (Action, &str),
        code: ReasonCode,
        why: Option<&'static str>,
    ) {
        let Some(slot) = self.homes.slot(key) else { return };
        let detail = || match code.is_failure() {
            true => why.map_or_else(|| self.why_denied(key, action, filter), str::to_owned),
            false => format!("QoS {}", u8::from(code)),
        };
        let kind = if code.is_failure() { Kind::SubscribeRefused } else { Kind::Subscribed };
        let mounted = crate::mountpoint::mounted(slot.client.mountpoint(), filter);
        client(&slot.client, Some(&mounted), Step::new(kind).detail(&detail));
    }

    #[cold]
    pub(super) fn trace_offer(&mut self, key: SlotKey, message: &Message, delivered: Delivered) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let step = match delivered {
            Delivered::Queued | Delivered::Spilled => {
                Step::new(Kind::Queued).cause(slot.conn.is_none().then_some("offline"))
            }
            Delivered::Dropped(reason) => Step::new(Kind::Dropped).cause(reason.label()),
            Delivered::Repeat => return,
        };
        if at_subscriber(message, &slot.client, step) {
            slot.session.list_dropped();
        }
    }

    /// Reports the traced messages that have left a session's queue without being sent. Call it even
    /// without a trace, to end the session's list.
    pub(super) fn trace_dropped(&mut self, key: SlotKey) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let Some(dropped) = slot.session.take_dropped().filter(|_| spanmq_trace::is_on()) else {
            return;
        };
        slot.session.list_dropped();
        for (id, reason) in dropped {
            let step = Step::new(Kind::Dropped).client(who(&slot.client)).cause(reason.label());
            tracer().followed(&id.0, step);
        }
    }

    /// Reports the messages that are about to be written. Removes their marks, and marks those that go
    /// to a site.
    #[cold]
    pub(super) fn trace_outgoing(&self, key: SlotKey, outgoing: &mut [Outgoing]) {
        let Some(slot) = self.homes.slot(key) else { return };
        let (client, bytes_max) = (&slot.client, slot.session.packet_size_max().unwrap_or(0));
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
    pub(super) fn trace_ack(&self, key: SlotKey, packet_id: u16, code: ReasonCode) {
        let Some(slot) = self.homes.slot(key) else { return };
        let Some(message) = slot.session.in_flight_as(packet_id) else { return };
        let detail =
            || if code.is_failure() { format!("reason code 0x{code:02X}") } else { String::new() };
        at_subscriber(message, &slot.client, Step::new(Kind::Acknowledged).detail(&detail));
    }
}
