//! Handles the packets of a client other than PUBLISH.

use std::num::NonZeroU16;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{AckOutcome, CloseCause, PubrecOutcome, PubrelOutcome};

use super::{subscribe, trace, unsubscribe};
use crate::codec::{self, Encoder, Frame, Packet, Version, kind};
use crate::worker::close_reason::{Close, CloseReason};
use crate::worker::context::SlotCx;

pub(crate) fn on_packet(
    cx: &mut SlotCx<'_>,
    version: Version,
    frame: Frame,
    bytes: &[u8],
) -> Result<(), Close> {
    if let Some(ack) = codec::plain_puback(bytes) {
        return on_puback(cx, ack);
    }
    match codec::decode(version, frame, bytes)? {
        Packet::PubAck(ack) => on_puback(cx, ack),
        Packet::PubRec(ack) => on_pubrec(cx, ack),
        Packet::PubRel(ack) => on_pubrel(cx, ack),
        Packet::PubComp(ack) => on_pubcomp(cx, ack),
        Packet::Subscribe(_) if cx.slot.is_sessionless() => Ok(()),
        Packet::Subscribe(subscribe) => subscribe::on_subscribe(cx, &subscribe),
        Packet::Unsubscribe { id, filters } => unsubscribe::on_unsubscribe(cx, id, &filters),
        Packet::PingReq => {
            answer_ping(cx);
            Ok(())
        }
        Packet::Disconnect { code, session_expiry_secs } => {
            on_disconnect(cx, code, session_expiry_secs.filter(|_| !cx.slot.is_sessionless()))
        }
        // [MQTT-3.1.0-2]
        Packet::Connect(_) => Err(Close::protocol("a second CONNECT")),
        // Without a method in CONNECT there is no re-authentication [MQTT-4.12.0-7].
        Packet::Auth => Err(Close::protocol("AUTH without an authentication method")),
    }
}

#[inline]
fn on_puback(cx: &mut SlotCx<'_>, ack: codec::Ack) -> Result<(), Close> {
    if spanmq_trace::is_on() {
        trace::acknowledged(cx, ack.id.get(), ack.code);
    }

    let outcome = cx.slot.session.on_puback(ack.id.get(), &mut cx.worker.scratch.ops);
    after_ack(cx, outcome)
}

fn on_pubcomp(cx: &mut SlotCx<'_>, ack: codec::Ack) -> Result<(), Close> {
    let outcome = cx.slot.session.on_pubcomp(ack.id.get(), &mut cx.worker.scratch.ops);
    after_ack(cx, outcome)
}

#[inline]
fn after_ack(cx: &mut SlotCx<'_>, outcome: AckOutcome) -> Result<(), Close> {
    cx.journal();
    match outcome {
        AckOutcome::Done => cx.mark_dirty(),
        AckOutcome::Unknown => {}
        AckOutcome::WrongFlow => return Err(Close::protocol("an answer of the wrong kind")),
    }
    Ok(())
}

fn on_pubrec(cx: &mut SlotCx<'_>, ack: codec::Ack) -> Result<(), Close> {
    if spanmq_trace::is_on() {
        trace::acknowledged(cx, ack.id.get(), ack.code);
    }

    let outcome = cx.slot.session.on_pubrec(ack.id.get(), ack.code, &mut cx.worker.scratch.ops);
    cx.journal();
    let pubrel = |cx: &mut SlotCx<'_>, code: ReasonCode| {
        cx.write(|encoder, out| encoder.ack(kind::PUBREL, ack.id, code, out));
    };
    match outcome {
        PubrecOutcome::Release => pubrel(cx, ReasonCode::SUCCESS),
        PubrecOutcome::Ended => cx.mark_dirty(),
        PubrecOutcome::Unknown if ack.code.is_failure() => {}
        PubrecOutcome::Unknown => pubrel(cx, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND),
        PubrecOutcome::WrongFlow => return Err(Close::protocol("PUBREC for a QoS 1 message")),
    }
    Ok(())
}

fn on_pubrel(cx: &mut SlotCx<'_>, ack: codec::Ack) -> Result<(), Close> {
    let code = match cx.slot.session.on_pubrel(ack.id.get(), &mut cx.worker.scratch.ops) {
        PubrelOutcome::Complete => ReasonCode::SUCCESS,
        PubrelOutcome::Unknown => ReasonCode::PACKET_IDENTIFIER_NOT_FOUND,
    };
    cx.journal();
    let id: NonZeroU16 = ack.id;
    cx.write(|encoder, out| encoder.ack(kind::PUBCOMP, id, code, out));
    Ok(())
}

/// Handles a PINGREQ whose turn has come.
fn answer_ping(cx: &mut SlotCx<'_>) {
    let Some(conn) = cx.slot.conn.as_mut() else { return };
    match conn.ping_search.as_mut().filter(|it| it.answered > 0) {
        Some(search) => search.answered -= 1,
        None => Encoder::pingresp(conn.output.response_buffer()),
    }
    cx.send_later();
}

/// Handles a DISCONNECT from the client (MQTT 5.0 §3.14).
fn on_disconnect(cx: &mut SlotCx<'_>, code: ReasonCode, expiry: Option<u32>) -> Result<(), Close> {
    let cap = cx.worker.limits.session_expiry_max_s;
    let before = cx.slot.session.meta().expiry;
    let after = before
        .changed_by_disconnect(expiry, cap)
        .map_err(|_| Close::protocol("session expiry in DISCONNECT after 0 in CONNECT"))?;
    let after = crate::lifetimes::expiry_for(cx.slot.session.client_id(), after, &cx.worker.limits);
    if after != before {
        cx.slot.session.set_expiry(after, &mut cx.worker.scratch.ops);
        cx.journal();
    }
    let cause = match code {
        ReasonCode::NORMAL_DISCONNECTION => CloseCause::Disconnect,
        ReasonCode::DISCONNECT_WITH_WILL_MESSAGE => CloseCause::DisconnectWithWill,
        _ => CloseCause::Broken,
    };
    Err(Close::new(None, "", CloseReason::Disconnect, cause))
}
