//! Acknowledges or refuses a client's publishes, in their order.

use spanmq_reason_code::ReasonCode;
use spanmq_session::{FlowId, PublishAnswer, QoS};

use crate::codec::kind;
use crate::ports::Outcome;
use crate::worker::close_reason::Close;
use crate::worker::context::SlotCx;
use crate::worker::slot::{Conn, PendingAck, ReadyAck};
use crate::worker::v3_refusal::{self, V3Refusal};

/// Acknowledges or refuses a QoS 1/2 publish from a client of this worker.
pub(crate) fn answer_flow(cx: &mut SlotCx<'_>, flow: spanmq_session::FlowId, outcome: Outcome) {
    let mut ops = std::mem::take(&mut cx.worker.scratch.ops);
    let is_v5 = cx.slot.conn.as_ref().is_some_and(|conn| conn.version().is_v5());
    let can_report = is_v5 || v3_refusal::is_answered(outcome);
    let mut is_v3_refusal = false;
    let (answer, code) = match outcome.for_publisher() {
        Outcome::Held => (cx.slot.session.publish_held(flow, &mut ops), ReasonCode::SUCCESS),
        Outcome::NoSubscribers => {
            (cx.slot.session.publish_held(flow, &mut ops), ReasonCode::NO_MATCHING_SUBSCRIBERS)
        }
        Outcome::Refused(code) => {
            let answer = cx.slot.session.publish_refused(flow, &mut ops);
            is_v3_refusal = answer.is_some() && !can_report;
            (answer.filter(|_| can_report), code)
        }
    };
    cx.worker.scratch.ops = ops;
    cx.journal();
    if is_v3_refusal {
        refuse_v3(cx, outcome);
    }

    let is_full = cx.slot.session.is_full();
    let Some(conn) = cx.slot.conn.as_mut() else { return };
    if !is_full {
        conn.resume_reading();
    }
    let packet = answer.map(|answer| match answer {
        PublishAnswer::Puback => kind::PUBACK,
        PublishAnswer::Pubrec => kind::PUBREC,
    });
    let Some(id) = std::num::NonZeroU16::new(flow.packet_id) else { return };
    conn.answer(flow, ReadyAck { packet, id, code });
    cx.send_later();
}

pub(crate) fn refuse(cx: &mut SlotCx<'_>, flow: Option<FlowId>, code: ReasonCode) {
    if let Some(flow) = flow {
        answer_flow(cx, flow, Outcome::Refused(code));
    }
}

pub(crate) fn refuse_v3(cx: &mut SlotCx<'_>, outcome: Outcome) {
    let Some(conn) = cx.slot.conn.as_mut() else {
        return;
    };
    if std::mem::replace(&mut conn.v3_refused, true) {
        return;
    }
    let Outcome::Refused(code) = outcome.for_publisher() else { return };
    cx.home.v3_refused.push(V3Refusal {
        key: cx.key,
        number: conn.number,
        close: Close::v3_refused(code),
    });
    cx.worker.flusher.arm();
}

impl Conn {
    /// Wakes a reader that is paused by backpressure, so that it checks its next packet again.
    pub(crate) fn resume_reading(&mut self) {
        if std::mem::take(&mut self.is_backpressured) {
            self.backpressured_scans = 0;
            self.output.io.notify_dispatcher();
        }
    }

    /// Records the acknowledgement for a flow, and writes all that are ready in publish order.
    fn answer(&mut self, flow: spanmq_session::FlowId, ready: ReadyAck) {
        if self.answers.front().is_some_and(|first| first.flow == flow) {
            self.answers.pop_front();
            self.write_answer(ready);
            while let Some(ready) = self.answers.front().and_then(|answer| answer.ready) {
                self.answers.pop_front();
                self.write_answer(ready);
            }
        } else if let Some(answer) = self.answers.iter_mut().find(|answer| answer.flow == flow) {
            answer.ready = Some(ready);
        }
    }

    /// Sends an acknowledgement after all earlier pending ones [MQTT-4.6.0-3].
    pub(crate) fn answer_in_order(&mut self, ready: ReadyAck) {
        if self.answers.is_empty() {
            self.write_answer(ready);
        } else {
            // Queue it under a placeholder flow ID, so that no real publish's answer replaces it.
            let flow = FlowId { packet_id: ready.id.get(), qos: QoS::ExactlyOnce, run: u32::MAX };
            self.answers.push_back(PendingAck { flow, ready: Some(ready) });
        }
    }

    #[inline]
    fn write_answer(&mut self, ready: ReadyAck) {
        let ReadyAck { packet: Some(packet), id, code } = ready else { return };
        let encoder = self.encoder;
        let property_index = self.ack_properties.iter().position(|(known, _)| *known == id.get());
        if let Some(at) = property_index.filter(|_| packet == kind::PUBACK) {
            let (_, property) = self.ack_properties.swap_remove(at);
            return encoder.puback_with(id, &property, self.output.response_buffer());
        }
        let output = &mut self.output;
        let out = if packet == kind::PUBACK { output.response_buffer() } else { output.buffer() };
        encoder.ack(packet, id, code, out);
    }

    /// Reserves a place for this publish's PUBACK or PUBREC, so that acknowledgements are sent in
    /// the order of the publishes.
    pub(crate) fn reserve_ack(&mut self, flow: spanmq_session::FlowId) {
        self.answers.push_back(PendingAck { flow, ready: None });
    }
}
