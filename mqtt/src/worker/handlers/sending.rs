//! Writes a session's messages to its client.

use std::collections::HashSet;
use std::num::NonZeroU16;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{AliasUse, Outgoing, OutgoingPublish};
use spanmq_topic::TopicName;

use super::{drops, memory, replays, screening, surplus, trace};
use crate::codec::{Encoder, PublishOut, kind, push_varint};
use crate::mountpoint::unmounted;
use crate::ports::UserProperty;
use crate::worker::context::{Scratch, SlotCx};
use crate::worker::output::gate::Passing;
use crate::worker::retained_order::late_date;
use crate::worker::slot::Conn;

/// Maximum bytes that one `pump` call writes before backpressure is checked again.
const PUMP_BYTES: usize = 64 * 1024;

/// The same for a client whose output buffer is empty, so that large messages share a system call.
/// A quarter of the output limit applies instead if that is less.
const PUMP_IDLE_BYTES: usize = 256 * 1024;

/// The same while unsent output exceeds its share of the memory.
const PUMP_TIGHT_BYTES: usize = 8 * 1024;

/// Payloads of at least this size are written without a copy.
const UNCOPIED_FROM: usize = 16 * 1024;

/// Writes the packets that the session is currently allowed to send.
pub(crate) fn pump(cx: &mut SlotCx<'_>) {
    prepare_queue(cx);
    if cx.slot.session.is_far_behind() {
        surplus::note_behind(cx);
    }
    let now = cx.worker.now;

    let is_tight = cx.worker.memory().are_sockets_full();
    let later = must_drain(cx, is_tight).then(|| cx.later());
    (cx.slot.dirty, cx.slot.memory.awaits_sockets) = (false, false);
    let Some(conn) = cx.slot.conn.as_mut() else { return };
    let is_idle = conn.output.is_idle();
    let is_stalled = later.is_some() || conn.output.io.is_wr_backpressure();
    if let Some(later) = later {
        let number = conn.number;
        conn.socket.when_drained(move || later.run(move |cx| unstall(cx, number)));
    }
    if is_stalled && conn.stalled_since.is_none() {
        conn.stalled_since = Some(now);
        let memory = &cx.worker.shared.config.connections.memory_is_high;
        conn.socket.count_unsent(conn.output.buffered_bytes(), memory);
    }
    let gate = &conn.output.gate;
    let overtakes = gate.passing() == Passing::Qos0;
    let is_capped = conn.output.pacer().is_some_and(|it| it.is_full());
    // The socket may take only a part of a large message, and the rest would be copied.
    cx.slot.memory.awaits_sockets = is_tight
        && (cx.slot.session.next_bytes() > PUMP_BYTES as u64 || gate.bytes() >= PUMP_TIGHT_BYTES);
    if is_stalled || is_capped || cx.slot.memory.awaits_sockets || gate.is_full() && !overtakes {
        let drops = cx.slot.session.take_drops();
        drops::count(cx, &drops);
        return;
    }
    let mut outgoing = std::mem::take(&mut cx.worker.scratch.outgoing);
    let room = if is_tight {
        PUMP_TIGHT_BYTES
    } else {
        pump_bytes(is_idle, cx.worker.limits.output_bytes_max)
    };
    let used = if overtakes {
        let is_held = |topic: &TopicName| gate.holds_qos0(unmounted(&conn.mountpoint, topic));
        cx.slot.session.pump_qos0(now, room, is_held, &mut outgoing)
    } else {
        cx.slot.session.set_held(!gate.is_empty());
        cx.slot.session.pump(now, room, &mut outgoing, &mut cx.worker.scratch.ops)
    };
    let drops = cx.slot.session.take_drops();
    drops::count(cx, &drops);
    cx.journal();
    if spanmq_trace::is_on() {
        trace::outgoing(cx, &mut outgoing);
    }
    write_outgoing(cx, &outgoing, used);
    outgoing.clear();
    cx.worker.scratch.outgoing = outgoing;
    if used >= room || cx.slot.can_replay() || cx.slot.session.needs_screening() {
        cx.mark_dirty();
    }
    memory::refill(cx);
}

/// Parks the messages that the client may no longer read, and adds the next retained ones.
#[inline(always)]
fn prepare_queue(cx: &mut SlotCx<'_>) {
    if cx.slot.session.needs_screening() {
        screening::screen_queue(cx);
    }
    if cx.slot.replays.is_some() {
        replays::feed(cx);
    }
}

/// Whether messages wait until the write buffer is empty. They stop at half of the size that pauses the
/// client's input, so that it is still read during a download.
fn must_drain(cx: &SlotCx<'_>, is_tight: bool) -> bool {
    let bytes_max = if is_tight { 0 } else { cx.worker.limits.output_bytes_max / 4 };
    let output = cx.slot.conn.as_ref().map(|conn| &conn.output);
    output.is_some_and(|it| it.is_socket_full() && it.buffered_bytes() as u64 > bytes_max)
}

fn write_outgoing(cx: &mut SlotCx<'_>, outgoing: &[Outgoing], bytes: usize) {
    if outgoing.is_empty() {
        return;
    }
    if spanmq_trace::top::is_on() {
        crate::worker::top::outgoing(&cx.slot.client.client_id, outgoing);
    }
    let Scratch { properties, packets: out, .. } = &mut cx.worker.scratch;
    let Some(conn) = cx.slot.conn.as_mut() else {
        return;
    };
    let encoder = conn.encoder;
    // The uncopied payloads, each with its position in `out`.
    let (mut sent, mut large) = (0, Vec::new());
    out.clear();
    for packet in outgoing {
        match packet {
            Outgoing::Publish(publish) => {
                sent += 1;
                let is_dated = publish.retain && conn.inflow.is_some();
                let date = is_dated.then(|| {
                    late_date(&cx.worker.shared, cx.worker.now, encoder, &publish.message)
                });
                write_head(encoder, &conn.mountpoint, publish, date.flatten(), properties, out);
                let payload = &publish.message.payload;
                if payload.len() < UNCOPIED_FROM {
                    out.extend_from_slice(payload);
                } else {
                    large.push((out.len(), &payload[..]));
                }
            }
            Outgoing::Pubrel { packet_id } => {
                if let Some(id) = NonZeroU16::new(*packet_id) {
                    encoder.ack(kind::PUBREL, id, ReasonCode::SUCCESS, out);
                }
            }
        }
    }
    // This is the client's last output in this tick, so send it while it is in the CPU cache.
    conn.output.send(out, &large);
    if bytes >= PUMP_TIGHT_BYTES && conn.output.buffered_bytes() >= PUMP_TIGHT_BYTES {
        let memory = &cx.worker.shared.config.connections.memory_is_high;
        conn.socket.count_unsent(conn.output.buffered_bytes(), memory);
    }
    conn.activity.messages_sent += sent;
    conn.activity.bytes_sent += bytes as u64;
    cx.worker.shared.metrics.messages_sent.add(sent);
}

/// Resumes sending messages to a client whose connection could take no more output, for example
/// after its write buffer has drained.
pub(crate) fn unstall(cx: &mut SlotCx<'_>, number: u64) {
    if let Some(conn) = cx.slot.conn_numbered(number)
        && conn.stalled_since.take().is_some()
    {
        cx.mark_dirty();
    }
}

fn pump_bytes(is_idle: bool, output_bytes_max: u64) -> usize {
    let quarter = usize::try_from(output_bytes_max / 4).unwrap_or(usize::MAX);
    if is_idle { quarter.clamp(PUMP_BYTES, PUMP_IDLE_BYTES) } else { PUMP_BYTES }
}

/// Encodes a PUBLISH packet except for its payload.
fn write_head(
    encoder: Encoder,
    mountpoint: &str,
    publish: &OutgoingPublish,
    extra: Option<UserProperty>,
    properties: &mut Vec<u8>,
    out: &mut Vec<u8>,
) {
    let message = &publish.message;
    properties.clear();
    if encoder.version.is_v5() {
        put_properties(publish, properties);
        if let Some((name, value)) = extra {
            put_user_property(name, &value, properties);
        }
    }
    let topic = match publish.alias {
        AliasUse::Known(_) => "",
        AliasUse::None | AliasUse::Set(_) if mountpoint.is_empty() => message.topic.as_str(),
        AliasUse::None | AliasUse::Set(_) => unmounted(mountpoint, &message.topic),
    };
    let packet = PublishOut {
        dup: publish.dup,
        retain: publish.retain,
        qos: publish.qos.as_u8(),
        topic,
        packet_id: publish.packet_id.and_then(NonZeroU16::new),
        properties,
        payload: &message.payload,
    };
    packet.write_head(encoder.version, out);
}

/// Encodes the properties of an outgoing PUBLISH (MQTT 5.0 §3.3.2.3).
fn put_properties(publish: &OutgoingPublish, list: &mut Vec<u8>) {
    let properties = &publish.message.properties;
    if let Some(is_utf8) = properties.payload_is_utf8 {
        list.extend([0x01, u8::from(is_utf8)]);
    }
    if let Some(seconds) = publish.message_expiry {
        list.push(0x02);
        list.extend(seconds.to_be_bytes());
    }
    if let Some(text) = &properties.content_type {
        list.push(0x03);
        put_text(text.as_bytes(), list);
    }
    if let Some(topic) = &properties.response_topic {
        list.push(0x08);
        put_text(topic.as_bytes(), list);
    }
    if let Some(data) = &properties.correlation_data {
        list.push(0x09);
        put_text(data, list);
    }
    for id in publish.subscription_ids.as_slice() {
        list.push(0x0B);
        push_varint(list, *id as usize);
    }
    if let AliasUse::Set(alias) | AliasUse::Known(alias) = publish.alias {
        list.push(0x23);
        list.extend(alias.to_be_bytes());
    }
    for (key, value) in &properties.user {
        put_user_property(key, value, list);
    }
}

fn put_user_property(name: &str, value: &str, list: &mut Vec<u8>) {
    list.push(0x26);
    put_text(name.as_bytes(), list);
    put_text(value.as_bytes(), list);
}

fn put_text(bytes: &[u8], list: &mut Vec<u8>) {
    // MQTT limits strings to 65,535 bytes. Longer values from other sources are truncated.
    let bytes = bytes.get(..usize::from(u16::MAX)).unwrap_or(bytes);
    list.extend((bytes.len() as u16).to_be_bytes());
    list.extend(bytes);
}

/// Lets packets overtake the session's held output, because the journal confirms nothing.
pub(crate) fn open_gate(cx: &mut SlotCx<'_>, passing: Passing) {
    let Some(conn) = cx.slot.conn.as_mut().filter(|it| it.output.gate.passing() < passing) else {
        return;
    };
    let retained = cx.slot.session.pending_retained_topics();
    let blocked: HashSet<_> =
        retained.iter().map(|topic| unmounted(&conn.mountpoint, topic)).collect();
    conn.output.open_gate(passing, |it| blocked.contains(it));
    cx.send_later();
    cx.mark_dirty();
}

/// Releases the output that has waited for the store's batches up to `batch`.
pub(crate) fn on_stored(cx: &mut SlotCx<'_>, batch: u64) {
    let Some(Conn { output, .. }) = &mut cx.slot.conn else { return };
    let has_paused = output.gate.is_full() || output.gate.passing() == Passing::Qos0;
    output.stored(batch);
    cx.send_later();
    if has_paused || cx.slot.memory.awaits_sockets {
        cx.mark_dirty();
    }
}
