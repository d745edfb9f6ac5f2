//! Handles the packets of a connected client.

use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{
    AckOutcome, Begun, FlowId, InboundDecision, Message, Origin, PubrecOutcome, PubrelOutcome, QoS,
};
use spanmq_topic::{TopicName, check_limits};

use super::Worker;
use super::bridge::is_notice;
use super::close_reason::{Close, CloseReason};
use super::link_control::intercept;
use super::mail::SlotKey;
use super::properties::LastProperties;
use super::slot::{ReadyAck, Slot, Step};
use super::source::Source;
use super::subscribe::SUBACKS_PENDING_MAX;
use super::throttle::may_propose;
use super::ticket::Owner;
use crate::codec::{self, Encoder, Frame, Packet, PublishIn, Version, kind};
use crate::config::DenyAction;
use crate::mountpoint::mounted;
use crate::ports::{Action, Outcome, UNCLAIMED};

impl Worker {
    /// Handles the complete packets at the start of `input`, and returns the bytes consumed.
    pub(crate) fn on_bytes(&mut self, key: SlotKey, number: u64, input: &[u8]) -> (usize, Step) {
        let mut rest = input;
        let step = self.guarded(key, |worker| match worker.conn(key, number) {
            Some(conn) if conn.inflow.is_some() => worker.on_link_bytes(key, number, &mut rest),
            _ => worker.on_packets(key, number, &mut rest),
        });
        (input.len() - rest.len(), step.unwrap_or(Step::End))
    }

    pub(super) fn on_packets(&mut self, key: SlotKey, number: u64, buf: &mut &[u8]) -> Step {
        self.begin();
        let now = self.now;
        let Some(conn) = self.conn(key, number) else { return Step::End };
        conn.last_seen = now;
        let (version, limit) = (conn.version(), conn.listener.config.packet_bytes_max);
        let (before, is_limited) = (buf.len(), conn.limiter.is_some() || conn.pacing.is_some());
        let rulings_max = self.shared.ports.authorize.rulings_max();
        let (mut publishes, mut last) = (0, LastProperties::default());
        let step = loop {
            let frame = match codec::cut(buf, limit) {
                Ok(Some(frame)) if frame.is_complete(buf.len()) => frame,
                Ok(_) => break Step::Read,
                Err(bad) => break self.close(key, Close::bad_packet(bad)),
            };
            if self.is_backpressured(key, frame) {
                break self.stuck_or(key, Step::Full);
            }
            if is_limited && self.is_paced(key, frame, buf) {
                break Step::Pause;
            }
            if (is_limited || may_propose(frame)) && self.is_throttled(key, frame) {
                break self.stuck_or(key, Step::Pause);
            }
            let (bytes, rest) = buf.split_at(frame.total);
            if rulings_max.is_some_and(|max| self.needs_lookup(key, version, frame, bytes, max)) {
                break Step::LookUp;
            }
            let handled = if frame.kind() == kind::PUBLISH {
                if is_limited {
                    self.spend(key, frame.total);
                }
                publishes += 1;
                self.on_publish(key, version, frame, bytes, &mut last)
            } else {
                self.on_packet(key, version, frame, bytes)
            };
            *buf = rest;
            if let Err(close) = handled {
                break self.close(key, close);
            }
            match self.conn(key, number) {
                None => break Step::End,
                Some(conn) if conn.output.io.is_wr_backpressure() => break Step::Drain,
                Some(_) => {}
            }
        };
        self.count_read(key, number, publishes, before - buf.len());
        step
    }

    /// Updates the counters once per read, not per packet, because all workers share them.
    fn count_read(&mut self, key: SlotKey, number: u64, publishes: u64, bytes: usize) {
        self.outbox.count_read(publishes, bytes);
        if publishes > 0 {
            self.shared.metrics.publishes_received.add(publishes);
        }
        self.shared.metrics.bytes_received.add(bytes as u64);
        if let Some(conn) = self.conn(key, number) {
            conn.activity.messages_received += publishes;
            conn.activity.bytes_received += bytes as u64;
        }
    }

    /// Whether this packet must stay unread because too many of the client's publishes or
    /// (un)subscribes await an acknowledgement. Sending one resumes reading.
    pub(super) fn is_backpressured(&mut self, key: SlotKey, frame: Frame) -> bool {
        let is_publish = is_acknowledged_publish(frame);
        if !is_publish && !matches!(frame.kind(), kind::SUBSCRIBE | kind::UNSUBSCRIBE) {
            return false;
        }
        let Some(slot) = self.homes.slot_mut(key) else { return false };
        let Some(conn) = slot.conn.as_mut() else { return false };
        conn.is_backpressured = match is_publish {
            true => slot.session.is_full(),
            false => conn.subacks_pending >= SUBACKS_PENDING_MAX,
        };
        if conn.is_backpressured && !is_publish {
            self.shared.metrics.subscribes_delayed.inc();
        }
        conn.is_backpressured
    }

    fn on_packet(
        &mut self,
        key: SlotKey,
        version: Version,
        frame: Frame,
        bytes: &[u8],
    ) -> Result<(), Close> {
        match codec::decode(version, frame, bytes)? {
            Packet::PubAck(ack) => self.on_puback(key, ack),
            Packet::PubRec(ack) => self.on_pubrec(key, ack),
            Packet::PubRel(ack) => self.on_pubrel(key, ack),
            Packet::PubComp(ack) => self.on_pubcomp(key, ack),
            Packet::Subscribe(subscribe) => self.on_subscribe(key, &subscribe),
            Packet::Unsubscribe { id, filters } => self.on_unsubscribe(key, id, &filters),
            Packet::PingReq => {
                self.answer_ping(key);
                Ok(())
            }
            Packet::Disconnect { code, session_expiry_secs } => {
                self.on_disconnect(key, code, session_expiry_secs)
            }
            // [MQTT-3.1.0-2]
            Packet::Connect(_) => Err(Close::protocol("a second CONNECT")),
            // Without a method in CONNECT there is no re-authentication [MQTT-4.12.0-7].
            Packet::Auth => Err(Close::protocol("AUTH without an authentication method")),
        }
    }

    pub(super) fn conn(&mut self, key: SlotKey, number: u64) -> Option<&mut super::slot::Conn> {
        let conn = self.homes.slot_mut(key)?.conn.as_mut()?;
        (conn.number == number).then_some(conn)
    }

    pub(super) fn write(&mut self, key: SlotKey, write: impl FnOnce(Encoder, &mut Vec<u8>)) {
        if let Some(conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut()) {
            write(conn.encoder, conn.output.buffer());
            self.send_later(key);
        }
    }

    fn on_publish<'a>(
        &mut self,
        key: SlotKey,
        version: Version,
        frame: Frame,
        bytes: &'a [u8],
        last: &mut LastProperties<'a>,
    ) -> Result<(), Close> {
        let body = bytes.get(frame.header..).unwrap_or_default();
        let packet = &codec::parse_after(version, frame.first, body, last.parsed())?;
        #[cfg(feature = "testing")]
        fail::fail_point!("connection::publish");
        let qos = QoS::from_u8(packet.qos).unwrap_or_default();
        let topic = self.topic_of(key, packet)?;
        let offered = self.check_offers(&topic, qos, packet.retain);
        if offered.is_err() && !is_notice(&topic) {
            return offered;
        }
        let Some(flow) = self.begin_flow(key, packet.packet_id, qos)? else { return Ok(()) };
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::refused-without-need", |_| {
            self.refuse(key, flow, ReasonCode::QUOTA_EXCEEDED);
            Ok(())
        });
        let action = Action::Publish { qos, retain: packet.retain };
        if let Err(code) = offered
            .or(Err(ReasonCode::NOT_AUTHORIZED))
            .and_then(|()| self.may_publish(key, action, &topic))
        {
            self.trace_unrouted(key, (&topic, packet), Some(action));
            return self.deny_publish(key, flow, action, &topic, code);
        }
        if let Some(control) = intercept(&topic, packet, qos, &mut self.scratch.remote) {
            self.shared.metrics.publishes_control.inc();
            self.on_control(key, control, flow);
            return Ok(());
        }
        if self.lacks_memory_for(&topic, packet.retain && packet.payload.is_empty()) {
            self.shared.metrics.publishes_refused.inc();
            self.trace_unrouted(key, (&topic, packet), None);
            self.refuse(key, flow, ReasonCode::QUOTA_EXCEEDED);
            return Ok(());
        }
        let Begun { message: id, repeated, noted } = self.begin_routing(key, flow, packet.dup);
        let Some(slot @ Slot { conn: Some(conn), .. }) = self.homes.slot(key) else {
            return Ok(());
        };
        let mut message = Arc::new(Message {
            id,
            payload: Bytes::copy_from_slice(packet.payload),
            qos,
            retain: packet.retain,
            properties: last.of(&packet.properties, &self.shared.config.rules),
            from: slot.session.client_id().clone(),
            publisher: conn.publisher.clone(),
            timestamp_ms: crate::clock::expiry_clock_ms_at(self.now),
            received: self.now,
            origin: Origin::Local,
            repeated,
            topic,
        });
        let (lane, owner) = (conn.lane, flow.map(|flow| Owner::Flow { key, flow }));
        let epoch = if packet.retain { self.date_write(key, &mut message) } else { UNCLAIMED };
        let is_gated = noted && self.homes.get(key.home).is_some_and(|it| it.store.is_enabled());
        self.publish(&message, epoch, &Source::client(key, lane, is_gated), owner);
        Ok(())
    }

    /// Checks the ACL for a publish on the topic from [`Self::topic_of`]. The result is cached while
    /// the client repeats that topic.
    fn may_publish(
        &mut self,
        key: SlotKey,
        action: Action,
        topic: &TopicName,
    ) -> Result<(), ReasonCode> {
        let slot = self.homes.slot_mut(key).ok_or(ReasonCode::NOT_AUTHORIZED)?;
        let conn = slot.conn.as_mut().ok_or(ReasonCode::NOT_AUTHORIZED)?;
        let authorize = &self.shared.ports.authorize;
        let noted = (action, authorize.revision());
        debug_assert_eq!(conn.last_topic.as_ref(), Some(topic));
        if conn.allowed == Some(noted) {
            return Ok(());
        }
        if is_reserved(topic) {
            return Err(ReasonCode::NOT_AUTHORIZED);
        }
        let allowed = authorize.allows(&slot.client, action, topic);
        conn.allowed = allowed.then_some(noted);
        let allowed = if allowed { Ok(()) } else { slot.authorize(&**authorize, action, topic) };
        if topic.starts_with('$') {
            self.log_emqx_prefix(key, topic);
        }
        allowed
    }

    /// Checks a publish's QoS and retain flag against what CONNACK announced as supported. `$LINK/`
    /// topics are not checked.
    fn check_offers(&self, topic: &str, qos: QoS, retain: bool) -> Result<(), Close> {
        if topic.starts_with("$LINK/") {
            return Ok(());
        }
        let checked = self.shared.config.rules.check_message(qos, retain);
        checked.map_err(|code| Close::code(code, "more than CONNACK offers"))
    }

    /// Chooses the ID of a message. That of a QoS 2 publish is journaled, so that a retry after a
    /// crash or a refusal gets the same.
    fn begin_routing(&mut self, key: SlotKey, flow: Option<FlowId>, is_dup: bool) -> Begun {
        let message = self.ids.next();
        let flow = flow.filter(|flow| flow.qos == QoS::ExactlyOnce);
        let Some((flow, slot)) = flow.and_then(|flow| Some((flow, self.homes.slot_mut(key)?)))
        else {
            return Begun { message, repeated: false, noted: false };
        };
        let begun = slot.session.begin_routing(flow, is_dup, message, &mut self.scratch.ops);
        self.journal(key);
        begun
    }

    /// The topic of a PUBLISH, with its alias resolved. It becomes the connection's `last_topic`,
    /// whose allocation is reused while the client repeats it.
    pub(super) fn topic_of(
        &mut self,
        key: SlotKey,
        packet: &PublishIn<'_>,
    ) -> Result<TopicName, Close> {
        let limits = self.limits.topics();
        let Some(slot) = self.homes.slot_mut(key) else {
            return Err(Close::reason(CloseReason::Gone));
        };
        let Some(conn) = slot.conn.as_mut() else {
            return Err(Close::reason(CloseReason::Gone));
        };
        let named = match &conn.last_topic {
            _ if packet.topic.is_empty() => None,
            Some(last)
                if last.as_bytes().get(conn.mountpoint.len()..)
                    == Some(packet.topic.as_bytes())
                    && packet.properties.topic_alias.is_none() =>
            {
                return Ok(last.clone());
            }
            _ => {
                check_limits(packet.topic, &limits).map_err(|_| Close::topic("over a limit"))?;
                let topic = mounted(&conn.mountpoint, packet.topic);
                Some(TopicName::new(&*topic).map_err(|_| Close::topic("invalid"))?)
            }
        };
        let topic = match (named, packet.properties.topic_alias) {
            (Some(topic), None) => topic,
            (named, alias) => {
                let topic = slot.session.resolve_alias(named, alias);
                let topic =
                    topic.map_err(|error| Close::code(error.reason_code(), "topic alias"))?;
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
    pub(super) fn begin_flow(
        &mut self,
        key: SlotKey,
        packet_id: Option<NonZeroU16>,
        qos: QoS,
    ) -> Result<Option<Option<FlowId>>, Close> {
        let Some(id) = packet_id.filter(|_| qos.is_acknowledged()) else {
            return Ok(Some(None));
        };
        let Some(slot) = self.homes.slot_mut(key) else { return Ok(None) };
        let decision = slot.session.on_publish(id.get(), qos, &mut self.scratch.ops);
        self.journal(key);
        match decision {
            InboundDecision::Route(flow) => {
                if let Some(conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut()) {
                    conn.reserve_ack(flow);
                }
                Ok(Some(Some(flow)))
            }
            InboundDecision::Repeat => {
                let code = ReasonCode::SUCCESS;
                self.write(key, |encoder, out| encoder.ack(kind::PUBREC, id, code, out));
                Ok(None)
            }
            InboundDecision::Pending => Ok(None),
            InboundDecision::Refuse(code) => self.refuse_flow(key, id, code).map(|()| None),
            InboundDecision::Close(code) => Err(Close::code(code, "too many unfinished publishes")),
        }
    }

    /// Refuses a QoS 2 publish with a PUBREC error (or, in MQTT 3.1.1, by disconnecting).
    fn refuse_flow(&mut self, key: SlotKey, id: NonZeroU16, code: ReasonCode) -> Result<(), Close> {
        self.shared.metrics.publishes_refused.inc();
        let Some(conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut()) else {
            return Ok(());
        };
        if !conn.version().is_v5() {
            return Err(Close::code(code, "too many unreleased publishes"));
        }
        // Enforce Receive Maximum here too, because a refused publish counts until its PUBREC.
        if conn.answers.len() >= usize::from(self.limits.receive_max) {
            return Err(Close::code(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED, "unanswered publishes"));
        }
        conn.answer_in_order(ReadyAck { packet: Some(kind::PUBREC), id, code });
        self.send_later(key);
        Ok(())
    }

    fn deny_publish(
        &mut self,
        key: SlotKey,
        flow: Option<FlowId>,
        action: Action,
        topic: &str,
        code: ReasonCode,
    ) -> Result<(), Close> {
        self.shared.metrics.publishes_denied.inc();
        self.log_denial(key, action, topic, None);
        if code == ReasonCode::NOT_AUTHORIZED
            && self.shared.config.deny_action == DenyAction::Disconnect
            && !is_notice(topic)
        {
            return Err(Close::code(ReasonCode::NOT_AUTHORIZED, "not authorized"));
        }
        self.refuse(key, flow, code);
        Ok(())
    }

    pub(super) fn refuse(&mut self, key: SlotKey, flow: Option<FlowId>, code: ReasonCode) {
        if let Some(flow) = flow {
            self.answer_flow(key, flow, Outcome::Refused(code));
        }
    }

    fn on_puback(&mut self, key: SlotKey, ack: codec::Ack) -> Result<(), Close> {
        if spanmq_trace::is_on() {
            self.trace_ack(key, ack.id.get(), ack.code);
        }
        let Some(slot) = self.homes.slot_mut(key) else { return Ok(()) };
        let outcome = slot.session.on_puback(ack.id.get(), &mut self.scratch.ops);
        self.after_ack(key, outcome)
    }

    fn on_pubcomp(&mut self, key: SlotKey, ack: codec::Ack) -> Result<(), Close> {
        let Some(slot) = self.homes.slot_mut(key) else { return Ok(()) };
        let outcome = slot.session.on_pubcomp(ack.id.get(), &mut self.scratch.ops);
        self.after_ack(key, outcome)
    }

    fn after_ack(&mut self, key: SlotKey, outcome: AckOutcome) -> Result<(), Close> {
        self.journal(key);
        match outcome {
            AckOutcome::Done => self.mark_dirty(key),
            AckOutcome::Unknown => {}
            AckOutcome::WrongFlow => return Err(Close::protocol("an answer of the wrong kind")),
        }
        Ok(())
    }

    fn on_pubrec(&mut self, key: SlotKey, ack: codec::Ack) -> Result<(), Close> {
        if spanmq_trace::is_on() {
            self.trace_ack(key, ack.id.get(), ack.code);
        }
        let Some(slot) = self.homes.slot_mut(key) else { return Ok(()) };
        let outcome = slot.session.on_pubrec(ack.id.get(), ack.code, &mut self.scratch.ops);
        self.journal(key);
        let pubrel = |worker: &mut Self, code: ReasonCode| {
            worker.write(key, |encoder, out| encoder.ack(kind::PUBREL, ack.id, code, out));
        };
        match outcome {
            PubrecOutcome::Release => pubrel(self, ReasonCode::SUCCESS),
            PubrecOutcome::Ended => self.mark_dirty(key),
            PubrecOutcome::Unknown if ack.code.is_failure() => {}
            PubrecOutcome::Unknown => pubrel(self, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND),
            PubrecOutcome::WrongFlow => return Err(Close::protocol("PUBREC for a QoS 1 message")),
        }
        Ok(())
    }

    fn on_pubrel(&mut self, key: SlotKey, ack: codec::Ack) -> Result<(), Close> {
        let Some(slot) = self.homes.slot_mut(key) else { return Ok(()) };
        let code = match slot.session.on_pubrel(ack.id.get(), &mut self.scratch.ops) {
            PubrelOutcome::Complete => ReasonCode::SUCCESS,
            PubrelOutcome::Unknown => ReasonCode::PACKET_IDENTIFIER_NOT_FOUND,
        };
        self.journal(key);
        let id: NonZeroU16 = ack.id;
        self.write(key, |encoder, out| encoder.ack(kind::PUBCOMP, id, code, out));
        Ok(())
    }
}

/// Whether the frame is a PUBLISH with QoS 1 or 2.
fn is_acknowledged_publish(frame: Frame) -> bool {
    frame.kind() == kind::PUBLISH && frame.first & 0b0110 != 0
}

/// Whether only the broker may publish here, regardless of the ACL (A4): all of `$SYS` except
/// bridge state notifications.
fn is_reserved(topic: &str) -> bool {
    (topic == "$SYS" || topic.starts_with("$SYS/")) && !is_notice(topic)
}
