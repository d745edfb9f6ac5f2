//! Reports the steps of clients and messages to the running traces. Callers check
//! [`spanmq_trace::is_on`] first, so that nothing here runs without a trace.

use std::collections::HashMap;

use spanmq_session::{Message, MessageId};
use spanmq_trace::{Kind, MARK_PROPERTY, SITE_PREFIX, Step, Who, tracer};

use crate::ports::{Client, Outcome};

pub(super) fn who(client: &Client) -> Who<'_> {
    Who { id: &client.client_id, ip: client.peer.map(|peer| peer.ip()) }
}

pub(super) fn view(message: &Message) -> spanmq_trace::Message<'_> {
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

/// The open tickets of traced messages.
#[derive(Default)]
pub(super) struct TracedTickets(HashMap<u32, MessageId>);

impl TracedTickets {
    #[cold]
    pub(super) fn received(&mut self, message: &Message, ticket: Option<u32>) {
        let (view, link) = (view(message), message.origin.link().map(|link| &**link));
        if tracer().message(&view, Step::new(Kind::Received).client(view.publisher).link(link)) {
            self.0.extend(ticket.map(|ticket| (ticket, message.id)));
        }
    }

    /// Reports the outcome of a ticket, if it is the refusal of a traced message.
    #[inline]
    pub(super) fn end(&mut self, ticket: u32, outcome: Outcome) {
        if !self.0.is_empty() {
            self.report(ticket, outcome);
        }
    }

    #[cold]
    fn report(&mut self, ticket: u32, outcome: Outcome) {
        if let (Some(id), Outcome::Refused(code)) =
            (self.0.remove(&ticket), outcome.for_publisher())
        {
            tracer().followed(
                &id.0,
                Step::new(Kind::Refused).detail(&|| format!("reason code 0x{code:02X}")),
            );
        }
    }
}
