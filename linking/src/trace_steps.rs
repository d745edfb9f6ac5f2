//! Reports the steps of messages at a link, outside its buffer, to the running traces.

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::crossing::receives;
use spanmq_link_protocol::inbound::DropCause;
use spanmq_link_protocol::message::{MessageRecord, Qos};
use spanmq_link_protocol::reason::Reason;
use spanmq_queue::Outcome;
use spanmq_trace::{Cause, Kind, MARK_PROPERTY, Message, Step, Who, tracer};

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
pub(crate) struct Waiting {
    pub(crate) cause: Option<Cause>,
    /// What the link's status says, if it is down.
    reason: Option<Reason>,
}

impl Waiting {
    pub(crate) const DISABLED: Self = Self { cause: Some(Cause::LinkDisabled), reason: None };

    pub(crate) fn of(state: &LinkState) -> Self {
        let (entry, half) = (state.entry.read().clone(), &state.remote_half);
        let cause = match () {
            () if !entry.running() => Some(Cause::LinkDisabled),
            () if entry.paused => Some(Cause::Paused),
            () if state.used_up_volume().is_some() => Some(Cause::VolumeUsedUp),
            () if half.replication().1.is_refused || half.has_refused_check() => {
                Some(Cause::RemoteDisabled)
            }
            () if !state.status.can_send() => Some(Cause::LinkDown),
            () => None,
        };
        let reason = (cause == Some(Cause::LinkDown)).then(|| state.status.why_down());
        Self { cause, reason: reason.flatten() }
    }

    pub(crate) fn detail(&self) -> String {
        self.reason.as_ref().map(Reason::to_string).unwrap_or_default()
    }
}

/// Reports the outcome of an append to a link's buffer.
#[cold]
pub(crate) fn appended(
    link: &LinkConfig,
    record: &MessageRecord,
    outcome: Outcome,
    waits: &Waiting,
) {
    let is_exempt = link.class_of(&record.topic).is_some_and(|class| class.exempt);
    let detail = || waits.detail();
    let step = match outcome {
        Outcome::Held => Step::new(Kind::Buffered)
            .cause(waits.cause.filter(|it| !is_exempt || *it != Cause::VolumeUsedUp))
            .detail(&detail),
        Outcome::NoSubscribers => Step::new(Kind::Dropped).cause(Cause::BufferFull),
        Outcome::Refused(_) => Step::new(Kind::NotSent).cause(Cause::BufferRefused),
    };
    tracer().followed(&record.id, step.link(&*link.name));
}

/// Reports a message that does not reach a link's buffer. Its publisher is told, unless it has QoS 0.
#[cold]
pub(crate) fn not_appended(link: &str, record: &MessageRecord, cause: Cause) {
    let kind = if record.qos == Qos::AtMostOnce { Kind::Dropped } else { Kind::NotSent };
    tracer().followed(&record.id, Step::new(kind).link(link).cause(cause));
}

/// Reports a message that a link has dropped on receipt.
#[cold]
pub(crate) fn not_admitted(link: &LinkConfig, record: &MessageRecord, why: &DropCause) {
    let topic = link.prefixes.inward(&record.topic, None).unwrap_or((&*record.topic).into());
    let cause = match why {
        DropCause::UnknownLink => Cause::UnknownLink,
        DropCause::IdentityMismatch => Cause::IdentityMismatch,
        DropCause::LinkDisabled => Cause::LinkDisabled,
        DropCause::BadPayload(_) => Cause::Unreadable,
        DropCause::BadTopic => Cause::BadTopic,
        DropCause::Filtered if record.retain && link.mqtt.is_some() && receives(link, &topic) => {
            Cause::OldRetained
        }
        DropCause::Filtered => Cause::NotListed,
        DropCause::Duplicate => Cause::Duplicate,
        DropCause::Looped => Cause::Looped,
    };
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
