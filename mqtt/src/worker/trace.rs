//! Reports the steps of clients and messages to the running traces. Callers on the hot path check
//! [`spanmq_trace::is_on`] first, so that a message costs no call without a trace.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use spanmq_queue::{BUSY, EXPIRED, NO_MAJORITY, NO_SPACE, NOT_RETAINED, REJECTED, UNREACHABLE};
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::{BurstRest, decode_message};
use spanmq_session::{DropReason, Message, MessageId};
use spanmq_trace::{Cause, Kind, MARK_PROPERTY, SITE_PREFIX, Step, Who, tracer};

use super::ticket::HOME_LEFT;
use crate::ports::{Client, LinkOut, Outcome};

pub(super) fn cause_of_drop(reason: DropReason) -> Cause {
    match reason {
        DropReason::Offline => Cause::Offline,
        DropReason::QueueFull => Cause::QueueFull,
        DropReason::Evicted => Cause::Evicted,
        DropReason::Expired => Cause::Expired,
        DropReason::TooLarge => Cause::TooLarge,
        DropReason::Lost => Cause::Lost,
        DropReason::Moved => Cause::Moved,
        DropReason::SessionEnded => Cause::SessionEnded,
    }
}

pub(super) fn cause_of_refusal(code: ReasonCode) -> Cause {
    match code {
        _ if Outcome::Refused(code) == HOME_LEFT => Cause::HomeMoves,
        BUSY => Cause::Busy,
        NO_SPACE => Cause::DiskFull,
        REJECTED => Cause::BufferRefused,
        NOT_RETAINED => Cause::NotStored,
        NO_MAJORITY => Cause::NoMajority,
        EXPIRED => Cause::Expired,
        UNREACHABLE => Cause::NoMember,
        ReasonCode::QUOTA_EXCEEDED => Cause::SomeQueueFull,
        ReasonCode::PAYLOAD_FORMAT_INVALID => Cause::Unreadable,
        _ => Cause::Unconfirmed,
    }
}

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
pub(super) fn message(message: &Message, kind: Kind, cause: Option<Cause>) {
    if spanmq_trace::is_on() {
        tracer().message(&view(message), Step::new(kind).cause(cause));
    }
}

/// Reports a step of a message and of the rest of its burst.
#[cold]
pub(super) fn burst(first: &Message, rest: Option<&BurstRest>, kind: Kind, cause: Cause) {
    if spanmq_trace::is_on() {
        message(first, kind, Some(cause));
        let later = rest.into_iter().flat_map(|it| it.messages(first)).map_while(Result::ok);
        later.for_each(|it| message(&it, kind, Some(cause)));
    }
}

/// Reports to the running traces that the queue for another node has dropped an encoded message and
/// the rest of its burst.
#[cold]
pub fn trace_encoded_drop(first: &[u8], rest: Option<&BurstRest>, cause: Cause) {
    if spanmq_trace::is_on()
        && let Ok(first) = decode_message(first, spanmq_clock::Instant::now(), Duration::ZERO)
    {
        burst(&first, rest, Kind::Dropped, cause);
    }
}

/// Reports a step of a message at one of its subscribers.
#[cold]
pub(super) fn at_subscriber(message: &Message, client: &Client, step: Step<'_>) -> bool {
    spanmq_trace::is_on() && tracer().message(&view(message), step.client(who(client)))
}

/// Reports a message that the rules do not let a subscriber receive.
#[cold]
pub(super) fn withheld(message: &Message, client: &Client) {
    at_subscriber(message, client, Step::new(Kind::Denied).cause(Cause::MayNotReceive));
}

/// Reports a queued message that waits for its subscriber's right to receive it.
#[cold]
pub(super) fn parked(message: &Message, client: &Client) {
    not_sent(message, client, Cause::Parked);
}

/// Reports a subscriber that is left out.
#[cold]
pub(super) fn not_sent(message: &Message, client: &Client, cause: Cause) {
    at_subscriber(message, client, Step::new(Kind::NotSent).cause(cause));
}

/// Reports the links that are left out: the disabled ones, or else the `chosen` ones if the message
/// came over a link without transit.
#[cold]
pub(super) fn skipped_links(
    message: &Message,
    (links, chosen): (&dyn LinkOut, &[Arc<str>]),
    may_cross: bool,
) {
    let (skipped, cause) = match may_cross {
        true => (links.disabled_for(&message.topic), Cause::LinkDisabled),
        false if message.origin.link().is_some() => (chosen.to_vec(), Cause::NoTransit),
        false => return,
    };
    // A link that is chosen although it is disabled reports the message itself.
    let is_reported = |link: &Arc<str>| may_cross && chosen.contains(link);
    for link in skipped.iter().filter(|it| Some(*it) != message.origin.link() && !is_reported(it)) {
        tracer().message(&view(message), Step::new(Kind::NotSent).link(&**link).cause(cause));
    }
}

/// Reports a step of a client's connection or session, or of its subscription or will on `topic`.
#[cold]
pub(crate) fn client(client: &Client, topic: Option<&str>, step: Step<'_>) {
    if spanmq_trace::is_on() {
        tracer().client(who(client), topic, step);
    }
}

/// Reports a will that is not published.
#[cold]
pub(super) fn will_dropped(will: &Message, cause: Cause) {
    if spanmq_trace::is_on() {
        let (will, step) = (view(will), Step::new(Kind::WillDropped).cause(cause));
        tracer().message(&will, step.client(will.publisher));
    }
}

/// The open tickets of traced messages.
#[derive(Default)]
pub(super) struct TracedTickets(HashMap<u32, MessageId>);

impl TracedTickets {
    #[cold]
    pub(super) fn received(&mut self, message: &Message, ticket: Option<u32>) {
        let (view, link) = (view(message), message.origin.link().map(|link| &**link));
        let step = Step::new(Kind::Received).cause(message.id.is_will().then_some(Cause::Will));
        if tracer().message(&view, step.client(view.publisher).link(link)) {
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
        let (Some(id), Outcome::Refused(code)) = (self.0.remove(&ticket), outcome) else { return };
        let detail = || match outcome.for_publisher() {
            Outcome::Refused(code) if outcome != HOME_LEFT => format!("reason code 0x{code:02X}"),
            _ => "the publisher gets no answer, and sends it again".to_owned(),
        };
        let step = Step::new(Kind::Refused).cause(cause_of_refusal(code));
        tracer().followed(&id.0, step.detail(&detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_drop_has_the_same_code_in_a_trace_as_in_the_metrics() {
        for reason in DropReason::ALL {
            assert_eq!(cause_of_drop(*reason).code(), reason.label());
        }
    }

    /// The refusals are constants, so no `match` can list them exhaustively.
    #[test]
    fn every_refusal_has_a_cause_in_a_trace() {
        let known = [BUSY, EXPIRED, NO_MAJORITY, NO_SPACE, NOT_RETAINED, REJECTED, UNREACHABLE];
        assert!(known.iter().all(|it| cause_of_refusal(*it) != Cause::Unconfirmed));
        let source = include_str!("../../../common/queue/src/outcome.rs");
        let defined = source.matches(": ReasonCode = ").count();
        assert_eq!(defined, known.len(), "add the new refusal to `cause_of_refusal`");
    }
}
