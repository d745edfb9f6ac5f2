//! Reports the steps of messages at a link, outside its buffer, to the running traces.

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::inbound::DropCause;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_queue::Outcome;
use spanmq_trace::{Kind, MARK_PROPERTY, Message, Step, Who, tracer};

use crate::registry::LinkState;

/// `topic` is the message's name in this cluster.
fn view<'a>(record: &'a MessageRecord, topic: &'a str) -> Message<'a> {
    let ip = record.publisher.address.map(|it| it.ip());
    let mark = record.properties.user_properties.iter().rfind(|it| it.0 == MARK_PROPERTY);
    Message {
        id: record.id,
        topic,
        publisher: Who { id: record.from.as_str(), ip },
        qos: record.qos.as_u8(),
        retain: record.retain,
        payload: &record.payload,
        mark: mark.map(|it| &*it.1),
    }
}

/// Why a link does not send now.
pub(crate) fn why_waiting(state: &LinkState) -> Option<&'static str> {
    let entry = state.entry.read().clone();
    match () {
        () if !entry.running() => Some("link_disabled"),
        () if entry.paused => Some("paused"),
        () if state.used_up_volume().is_some() => Some("volume_used_up"),
        () if !state.status.can_send() => Some("link_down"),
        () => None,
    }
}

/// Reports the outcome of an append to a link's buffer. `waits` is from [`why_waiting`].
#[cold]
pub(crate) fn appended(
    link: &LinkConfig,
    record: &MessageRecord,
    outcome: Outcome,
    waits: Option<&str>,
) {
    let is_exempt = link.class_of(&record.topic).is_some_and(|class| class.exempt);
    let step = match outcome {
        Outcome::Held => Step::new(Kind::Buffered)
            .cause(waits.filter(|it| !is_exempt || *it != "volume_used_up")),
        Outcome::NoSubscribers | Outcome::Refused(_) => {
            Step::new(Kind::Dropped).cause("buffer_full")
        }
    };
    tracer().followed(&record.id, step.link(&*link.name));
}

/// Reports a message that a link has dropped on receipt.
#[cold]
pub(crate) fn not_admitted(link: &LinkConfig, record: &MessageRecord, why: &DropCause) {
    let topic = link.prefixes.inward(&record.topic, None).unwrap_or((&*record.topic).into());
    let cause = if *why == DropCause::Filtered { "not_listed" } else { why.into() };
    tracer()
        .message(&view(record, &topic), Step::new(Kind::Dropped).link(&*link.name).cause(cause));
}

/// Marks a traced message that a site sends to its hub, unless that could exceed `packet_bytes_max`.
#[cold]
pub(crate) fn mark(link: &LinkConfig, record: &mut MessageRecord, packet_bytes_max: usize) {
    let Some(topic) = link.prefixes.inward(&record.topic, None) else { return };
    let Some(mark) = tracer().mark(&view(record, &topic), &link.name) else { return };
    // The message is larger as an Erlang term than as a PUBLISH.
    if record.encode(false).len() + MARK_PROPERTY.len() + mark.len() <= packet_bytes_max {
        record.properties.user_properties.push((MARK_PROPERTY.to_owned(), mark));
    }
}
