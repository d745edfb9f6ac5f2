//! The session's side of QoS 1 and 2 publishes from its client.

use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;

use super::Session;
use crate::{
    Begun, FlowId, InboundDecision, JournalOp, MessageId, PublishAnswer, PubrelOutcome, QoS,
};

impl Session {
    /// Handles a QoS 1 or 2 PUBLISH from the client. QoS 0 does not involve the session.
    ///
    /// The DUP flag is ignored: a PUBLISH whose QoS 2 packet ID is in use is always a duplicate
    /// [MQTT-4.3.3-10].
    pub fn on_publish(
        &mut self,
        packet_id: u16,
        qos: QoS,
        ops: &mut Vec<JournalOp>,
    ) -> InboundDecision {
        let Some(connection) = &self.connection else {
            return InboundDecision::Close(ReasonCode::SESSION_TAKEN_OVER);
        };
        let journaled = self.is_persistent();
        let awaiting_max = self.limits.awaiting_release_max;
        self.inbound.on_publish(packet_id, qos, connection.receive_max, awaiting_max, |forgotten| {
            if journaled {
                ops.push(JournalOp::Qos2Done { packet_id: forgotten });
            }
        })
    }

    /// Whether the client is connected and still owes a PUBREL, so that [`Self::forget_unreleased`]
    /// needs to be called.
    #[must_use]
    pub fn awaits_release(&self) -> bool {
        self.connection.is_some() && self.inbound.awaits_release()
    }

    /// Forgets QoS 2 packet IDs for which a connected client has not sent PUBREL in time. Call it
    /// about once per second: the timeout of an ID starts at the first call that sees it.
    pub fn forget_unreleased(&mut self, now: Instant, ops: &mut Vec<JournalOp>) {
        if self.connection.is_none() {
            return;
        }
        let journaled = self.is_persistent();
        self.inbound.forget_missed(now, self.limits.awaiting_release_time, |packet_id| {
            if journaled {
                ops.push(JournalOp::Qos2Done { packet_id });
            }
        });
    }

    /// Forgets the QoS 2 publishes that are routed but not complete, so that their packet IDs are free.
    pub fn forget_inbound(&mut self, ops: &mut Vec<JournalOp>) {
        let unanswered = self.inbound.take_unanswered();
        for packet_id in Vec::from_iter(self.inbound.held_ids()).into_iter().chain(unanswered) {
            self.inbound.on_pubrel(packet_id);
            self.log(ops, || JournalOp::Qos2Done { packet_id });
        }
    }

    /// Chooses the message ID for routing a publish: `fresh`, or the earlier ID if the publish was
    /// routed before without being acknowledged. The caller must journal what this adds to `ops`
    /// before the journal entries of the sessions that receive the message.
    pub fn begin_routing(
        &mut self,
        flow: FlowId,
        is_dup: bool,
        fresh: MessageId,
        ops: &mut Vec<JournalOp>,
    ) -> Begun {
        if flow.qos != QoS::ExactlyOnce || !self.is_persistent() {
            return Begun { message: fresh, repeated: false, noted: false };
        }
        let (message, is_new) = self.inbound.name(flow, is_dup, fresh);
        if is_new {
            ops.push(JournalOp::Qos2Begun { packet_id: flow.packet_id, message });
        }
        Begun { message, repeated: !is_new, noted: true }
    }

    /// Whether the number of publishes being routed has reached the Receive Maximum. If so, leave
    /// the client's next QoS 1 or 2 PUBLISH unread until one of them is acknowledged.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let connection = self.connection.as_ref();
        connection.is_some_and(|it| self.inbound.routing() >= usize::from(it.receive_max))
    }

    /// Records that all destinations accepted the message. Returns the acknowledgement to send, if
    /// the current connection is the one that expects it.
    pub fn publish_held(
        &mut self,
        flow: FlowId,
        ops: &mut Vec<JournalOp>,
    ) -> Option<PublishAnswer> {
        let (answer, asked) = self.inbound.on_held(flow)?;
        if answer == PublishAnswer::Pubrec {
            self.log(ops, || JournalOp::Qos2Received { packet_id: flow.packet_id });
        }
        (asked && self.is_connected()).then_some(answer)
    }

    /// Records that the message was refused (authorization, quota, or no destination could store
    /// it). For v5, send the returned packet with a failure code; for 3.1.1, send nothing or close.
    pub fn publish_refused(
        &mut self,
        flow: FlowId,
        ops: &mut Vec<JournalOp>,
    ) -> Option<PublishAnswer> {
        let (journaled, is_connected) = (self.is_persistent(), self.is_connected());
        let max = self.limits.receive_max.max(self.limits.receive_v3_max);
        let answer = self.inbound.on_refused(flow, max, |packet_id| {
            if journaled {
                ops.push(JournalOp::Qos2Done { packet_id });
            }
        });
        answer.filter(|_| is_connected)
    }

    /// Handles a PUBREL from the client. An unknown packet ID also gets a PUBCOMP, because the
    /// client retransmits PUBREL if the first PUBCOMP was lost.
    pub fn on_pubrel(&mut self, packet_id: u16, ops: &mut Vec<JournalOp>) -> PubrelOutcome {
        if !self.inbound.on_pubrel(packet_id) {
            return PubrelOutcome::Unknown;
        }
        self.log(ops, || JournalOp::Qos2Done { packet_id });
        PubrelOutcome::Complete
    }
}
