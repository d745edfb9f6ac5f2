//! Checks a client's PUBLISH, and makes the message that the worker then routes.

use std::hash::Hash as _;
use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Begun, FlowId, InboundDecision, Message, Origin, QoS};
use spanmq_state::Epoch;
use spanmq_topic::{TopicFilter, TopicName, check_limits};
use spanmq_trace::{Cause, Kind};

use super::trace::Unrouted;
use super::{answers, control, denials, trace};
use crate::codec::{self, Frame, PublishIn, Version, kind};
use crate::config::DenyAction;
use crate::control_characters;
use crate::mountpoint::mounted;
use crate::ports::{Action, UNCLAIMED};
use crate::rules::ClientRules;
use crate::worker::bridge::is_notice;
use crate::worker::close_reason::{Close, CloseReason};
use crate::worker::context::{SlotCx, WorkerCx};
use crate::worker::properties::LastProperties;
use crate::worker::slot::ReadyAck;
use crate::worker::source::Source;
use crate::worker::ticket::Owner;

/// A client's message that the worker has to route.
pub(crate) struct Accepted {
    pub(crate) message: Arc<Message>,
    /// The epoch of the publisher's session, if the message is retained.
    pub(crate) epoch: Epoch,
    pub(crate) source: Source,
    pub(crate) owner: Option<Owner>,
}

/// Returns `None` if the PUBLISH is not routed: it is refused, a duplicate, or for a link.
#[inline]
pub(in crate::worker) fn on_publish<'a>(
    cx: &mut SlotCx<'_>,
    version: Version,
    frame: Frame,
    bytes: &'a [u8],
    last: &mut LastProperties<'a>,
) -> Result<Option<Accepted>, Close> {
    let body = bytes.get(frame.header..).unwrap_or_default();
    let packet = &codec::parse_after(version, frame.first, body, last.parsed())?;
    #[cfg(feature = "testing")]
    fail::fail_point!("connection::publish");
    let qos = QoS::from_u8(packet.qos).unwrap_or_default();
    let topic = topic_of(cx, packet)?;
    let offered = check_offers(&cx.worker.shared.config.rules, &topic, qos, packet.retain);
    if offered.is_err() && !is_notice(&topic) {
        return offered.map(|()| None);
    }
    let Some(flow) = begin_flow(cx, (&topic, packet), qos)? else { return Ok(None) };
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::refused-without-need", |_| {
        answers::refuse(cx, flow, ReasonCode::QUOTA_EXCEEDED);
        Ok(None)
    });
    let action = Action::Publish { qos, retain: packet.retain };
    if let Err(code) =
        offered.or(Err(ReasonCode::NOT_AUTHORIZED)).and_then(|()| may_publish(cx, action, &topic))
    {
        trace::unrouted(cx, (&topic, packet), denial(action, &topic, code));
        return deny_publish(cx, flow, action, &topic, code).map(|()| None);
    }
    if let Some(control) = control::intercept(&topic, packet, qos, &mut cx.worker.scratch.remote) {
        cx.worker.shared.metrics.publishes_control.inc();
        control::on_control(cx, control, flow);
        return Ok(None);
    }
    if cx.worker.lacks_memory_for(&topic, packet.retain && packet.payload.is_empty()) {
        cx.worker.shared.metrics.publishes_refused.inc();
        trace::unrouted(cx, (&topic, packet), Unrouted::Other(Kind::Refused, Cause::LowMemory));
        answers::refuse(cx, flow, ReasonCode::QUOTA_EXCEEDED);
        return Ok(None);
    }
    let Begun { message: id, repeated, noted } = begin_routing(cx, flow, &topic, packet);
    let Some(conn) = &cx.slot.conn else { return Ok(None) };
    let mut message = Arc::new(Message {
        id,
        payload: Bytes::copy_from_slice(packet.payload),
        qos,
        retain: packet.retain,
        properties: last.of(&packet.properties, &cx.worker.shared, cx.slot.session.client_id()),
        from: cx.slot.session.client_id().clone(),
        publisher: conn.publisher.clone(),
        timestamp_ms: crate::clock::expiry_clock_ms_at(cx.worker.now),
        received: cx.worker.now,
        origin: Origin::Local,
        link_wait_s: 0,
        repeated,
        topic,
    });
    let mut source = Source::client(cx.key, conn.lane, noted && cx.home.store.is_enabled());
    let mut epoch = UNCLAIMED;
    if packet.retain {
        (epoch, source.is_late) = (date_write(cx, &mut message), cx.slot.is_late());
    }
    let owner = flow.map(|flow| Owner::Flow { key: cx.key, flow });
    Ok(Some(Accepted { message, epoch, source, owner }))
}

fn date_write(cx: &mut SlotCx<'_>, message: &mut Arc<Message>) -> Epoch {
    let delivered = cx.home.replayer.last_delivered(&message.topic);
    cx.worker.date_write(cx.slot, message, delivered)
}

/// Checks the characters of the topic from [`topic_of`], and the ACL for a publish on it. The result
/// is cached while the client repeats that topic.
fn may_publish(cx: &mut SlotCx<'_>, action: Action, topic: &TopicName) -> Result<(), ReasonCode> {
    let conn = cx.slot.conn.as_mut().ok_or(ReasonCode::NOT_AUTHORIZED)?;
    let authorize = &cx.worker.shared.ports.authorize;
    let noted = (action, authorize.revision());
    debug_assert_eq!(conn.last_topic.as_ref(), Some(topic));
    if conn.allowed == Some(noted) {
        return Ok(());
    }
    if is_reserved(topic) {
        return Err(ReasonCode::NOT_AUTHORIZED);
    }
    if cx.worker.shared.config.rules.charset.check(topic).is_err() {
        return Err(ReasonCode::TOPIC_NAME_INVALID);
    }
    let allowed = authorize.allows(&cx.slot.client, action, topic);
    conn.allowed = allowed.then_some(noted);
    let allowed = if allowed { Ok(()) } else { cx.slot.authorize(&**authorize, action, topic) };
    if topic.starts_with('$') {
        denials::log_emqx_prefix(cx, topic);
    }
    allowed
}

/// A checksum of what a retransmission must repeat, which leaves out the topic alias and the expiry.
fn checksum(topic: &str, packet: &PublishIn<'_>) -> u16 {
    let (mut hasher, it) = (crc32fast::Hasher::new(), &packet.properties);
    (topic, packet.payload, packet.retain, it.payload_is_utf8).hash(&mut hasher);
    (it.content_type, it.response_topic, it.correlation_data).hash(&mut hasher);
    it.user_properties().hash(&mut hasher);
    hasher.finalize() as u16
}

/// Chooses the ID of a message. That of a QoS 2 publish is journaled, so that a retry after a
/// crash or a refusal gets the same.
#[inline(always)] // Keeps the result in registers.
fn begin_routing(
    cx: &mut SlotCx<'_>,
    flow: Option<FlowId>,
    topic: &str,
    packet: &PublishIn<'_>,
) -> Begun {
    let Some(flow) = flow.filter(|flow| flow.qos == QoS::ExactlyOnce) else {
        return Begun { message: cx.worker.ids.next(), repeated: false, noted: false };
    };
    let message = cx.worker.ids.next().with_checksum(checksum(topic, packet));
    let begun =
        cx.slot.session.begin_routing(flow, packet.dup, message, &mut cx.worker.scratch.ops);
    cx.journal();
    begun
}

/// The topic of a PUBLISH, with its alias resolved. It becomes the connection's `last_topic`,
/// whose allocation is reused while the client repeats it.
#[inline(always)] // Keeps the result in registers.
pub(crate) fn topic_of(cx: &mut SlotCx<'_>, packet: &PublishIn<'_>) -> Result<TopicName, Close> {
    let limits = cx.worker.limits.topics();

    let Some(conn) = cx.slot.conn.as_mut() else {
        return Err(Close::reason(CloseReason::Gone));
    };
    let named = match &conn.last_topic {
        _ if packet.topic.is_empty() => None,
        Some(last)
            if last.as_bytes().get(conn.mountpoint.len()..) == Some(packet.topic.as_bytes())
                && packet.properties.topic_alias.is_none() =>
        {
            return Ok(last.clone());
        }
        _ => {
            check_limits(packet.topic, &limits)
                .map_err(|_| Close::topic("the topic is too long or has too many levels"))?;
            let topic = mounted(&conn.mountpoint, packet.topic);
            Some(TopicName::new(&*topic).map_err(|_| Close::topic("the topic is invalid"))?)
        }
    };
    let topic = match (named, packet.properties.topic_alias) {
        (Some(topic), None) => topic,
        (named, alias) => {
            let topic = cx.slot.session.resolve_alias(named, alias);
            let topic = topic.map_err(|error| Close::code(error.reason_code(), "topic alias"))?;
            if conn.last_topic.as_ref() == Some(&topic) {
                return Ok(topic);
            }
            topic
        }
    };
    conn.allowed = None;
    Ok(conn.last_topic.insert(topic).clone())
}

/// Starts the QoS 1 or 2 handshake of an incoming publish and returns its ID. Returns
/// `Some(None)` for QoS 0, and `None` if the message must not be routed (a duplicate or
/// refused).
fn begin_flow(
    cx: &mut SlotCx<'_>,
    (topic, packet): (&TopicName, &PublishIn<'_>),
    qos: QoS,
) -> Result<Option<Option<FlowId>>, Close> {
    let Some(id) = packet.packet_id.filter(|_| qos.is_acknowledged()) else {
        return Ok(Some(None));
    };

    let decision = cx.slot.session.on_publish(id.get(), qos, &mut cx.worker.scratch.ops);
    cx.journal();
    match decision {
        InboundDecision::Route(flow) => {
            if let Some(conn) = cx.slot.conn.as_mut() {
                conn.reserve_ack(flow);
            }
            Ok(Some(Some(flow)))
        }
        // The client may have released this packet ID in another region.
        InboundDecision::Repeat
            if !packet.dup
                && cx.worker.shared.ports.link_out.regions().selects(&cx.slot.client.client_id) =>
        {
            cx.slot.session.on_pubrel(id.get(), &mut cx.worker.scratch.ops);
            begin_flow(cx, (topic, packet), qos)
        }
        InboundDecision::Repeat => {
            trace::unrouted(cx, (topic, packet), Unrouted::Other(Kind::NotSent, Cause::Duplicate));
            let code = ReasonCode::SUCCESS;
            cx.write(|encoder, out| encoder.ack(kind::PUBREC, id, code, out));
            Ok(None)
        }
        InboundDecision::Pending => Ok(None),
        InboundDecision::Refuse(code) => {
            let why = Unrouted::Other(Kind::Refused, Cause::TooManyUnreleased);
            trace::unrouted(cx, (topic, packet), why);
            refuse_flow(cx, id, code).map(|()| None)
        }
        InboundDecision::Close(code) => Err(Close::code(code, "too many unfinished publishes")),
    }
}

/// Refuses a QoS 2 publish with a PUBREC error (or, in MQTT 3.1.1, by disconnecting).
fn refuse_flow(cx: &mut SlotCx<'_>, id: NonZeroU16, code: ReasonCode) -> Result<(), Close> {
    cx.worker.shared.metrics.publishes_refused.inc();
    let Some(conn) = cx.slot.conn.as_mut() else {
        return Ok(());
    };
    if !conn.version().is_v5() {
        return Err(Close::code(code, "too many unreleased publishes"));
    }
    // Enforce Receive Maximum here too, because a refused publish counts until its PUBREC.
    if conn.answers.len() >= usize::from(cx.worker.limits.receive_max) {
        return Err(Close::code(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED, "unanswered publishes"));
    }
    conn.answer_in_order(ReadyAck { packet: Some(kind::PUBREC), id, code });
    cx.send_later();
    Ok(())
}

fn denial(action: Action, topic: &str, code: ReasonCode) -> Unrouted {
    match code {
        ReasonCode::TOPIC_NAME_INVALID => Unrouted::Other(Kind::Denied, Cause::ControlCharacter),
        _ if is_reserved(topic) => Unrouted::Other(Kind::Denied, Cause::Reserved),
        _ => Unrouted::Denied(action),
    }
}

fn deny_publish(
    cx: &mut SlotCx<'_>,
    flow: Option<FlowId>,
    action: Action,
    topic: &str,
    code: ReasonCode,
) -> Result<(), Close> {
    cx.worker.shared.metrics.publishes_denied.inc();
    let has_control_character = code == ReasonCode::TOPIC_NAME_INVALID;
    if has_control_character {
        cx.worker.shared.note_control_character(&cx.slot.client.client_id);
    }
    denials::log(cx, action, topic, has_control_character.then_some(control_characters::WHY));
    if code == ReasonCode::NOT_AUTHORIZED
        && cx.worker.shared.config.deny_action == DenyAction::Disconnect
        && !is_notice(topic)
    {
        return Err(Close::code(ReasonCode::NOT_AUTHORIZED, "not authorized"));
    }
    answers::refuse(cx, flow, code);
    Ok(())
}

/// Whether only the broker may publish here, regardless of the ACL (A4): all of `$SYS` except
/// bridge state notifications.
fn is_reserved(topic: &str) -> bool {
    (topic == "$SYS" || topic.starts_with("$SYS/")) && !is_notice(topic)
}

/// Checks a publish's QoS and retain flag against what CONNACK announced as supported. `$LINK/`
/// topics are not checked.
fn check_offers(rules: &ClientRules, topic: &str, qos: QoS, retain: bool) -> Result<(), Close> {
    if topic.starts_with("$LINK/") {
        return Ok(());
    }
    let checked = rules.check_message(qos, retain);
    checked.map_err(|code| Close::code(code, "more than CONNACK offers"))
}

impl WorkerCx {
    /// Whether a publish is refused because memory is high. Deleting a retained message frees some.
    #[inline]
    fn lacks_memory_for(&self, topic: &TopicName, is_deletion: bool) -> bool {
        self.memory().is_high() && !(is_deletion && self.may_be_retained(topic))
    }

    #[cold]
    fn may_be_retained(&self, topic: &TopicName) -> bool {
        topic.as_str().parse::<TopicFilter>().is_ok_and(|filter| {
            self.shared.ports.retained.page(&filter, 0, 1).is_none_or(|page| !page.0.is_empty())
        })
    }
}
