//! Delivers messages to sessions, and writes the sessions' output to their sockets.

use std::num::NonZeroU16;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{
    AliasUse, Delivered, DropReason, Drops, MatchedOptions, Message, Outgoing, OutgoingPublish,
    RetainFlag,
};
use spanmq_topic::TopicName;

use super::mail::HomeKey;
use super::mail::{Delivery, SlotKey};
use super::output::gate::Passing;
use super::retained_order::late_date;
use super::slot::Slot;
use super::ticket::HOME_LEFT;
use super::ticket::{Matched, Owner};
use super::{Scratch, Worker, trace};
use crate::codec::{Encoder, PublishOut, kind, push_varint};
use crate::mountpoint::unmounted;
use crate::ports::{Outcome, UserProperty};

/// Maximum bytes that one `pump` call writes before backpressure is checked again.
const PUMP_BYTES: usize = 64 * 1024;
/// The same for a client whose output buffer is empty, so that large messages share a system call.
/// A quarter of the output limit applies instead if that is less.
const PUMP_IDLE_BYTES: usize = 256 * 1024;
/// Payloads of at least this size are written without a copy.
const UNCOPIED_FROM: usize = 16 * 1024;
/// If a message matches at least this many of a worker's sessions and other threads also hold it,
/// the worker clones it. Otherwise the threads would contend on its reference count for every
/// session.
const COPIED_FROM: usize = 8;

impl Worker {
    /// Handles a batch of deliveries from another worker of this node.
    pub(super) fn on_deliveries(&mut self, batch: Vec<Delivery>) {
        let (messages, bytes) = Delivery::measure(&batch);
        self.mailbox().release(messages, bytes);
        let mut batch = batch.into_iter();
        while let Some(delivery) = batch.next() {
            // The messages are in the cache of another core.
            spanmq_session::prefetch(batch.as_slice().iter().map(|it| &*it.message));
            let home = delivery.home;
            if self.homes.get(home).is_none() {
                delivery
                    .tickets()
                    .for_each(|it| self.outbox.answer(it.worker, it.ticket, HOME_LEFT));
                continue;
            }
            if let Some(rest) = &delivery.rest {
                let owners = delivery.tickets().map(Owner::Worker);
                self.deliver_burst(home, &delivery.message, &rest.messages, owners);
                continue;
            }
            let Delivery { message, group, passed, ticket, .. } = delivery;
            let ticket = ticket.map(|address| self.tickets.open(Owner::Worker(address)));
            let met = match &group {
                None => Matched::of(self.deliver_plain(home, &message, ticket)),
                Some(filter) => self.deliver_group(home, &message, filter, ticket, passed),
            };
            if let Some(ticket) = ticket {
                self.release(ticket, met.outcome());
            }
            self.count_mail(1, message.payload.len());
        }
    }

    /// Returns a partition's sessions that have a non-shared subscription matching the message. The
    /// caller must put the list back into `self.scratch.matches`, so that its memory is reused.
    #[inline]
    pub(super) fn plain_matches(
        &mut self,
        home: HomeKey,
        message: &Message,
    ) -> Vec<(u32, MatchedOptions)> {
        let mut matches = std::mem::take(&mut self.scratch.matches);
        matches.clear();
        if let Some(partition) = self.homes.get_mut(home) {
            partition.plain_matches(message, &mut matches);
        }
        matches
    }

    /// Delivers the message to all its [`Self::plain_matches`]. Returns whether there were any.
    pub(super) fn deliver_plain(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        let mut matches = self.plain_matches(home, message);
        if !matches.is_empty() && !self.admit_live(home, message) {
            matches.clear();
        }
        let copied = (matches.len() >= COPIED_FROM && Arc::strong_count(message) > 1)
            .then(|| Arc::new(Message::clone(message)));
        let message = copied.as_ref().unwrap_or(message);
        for (slot, options) in &matches {
            self.deliver_one((home, *slot), message, options, ticket);
        }
        let matched = !matches.is_empty();
        self.scratch.matches = matches;
        matched
    }

    /// Delivers `$SYS` values to the subscribers whose client is connected to `node`, or to all.
    pub(crate) fn deliver_sys(&mut self, messages: &[Arc<Message>], node: Option<&Arc<str>>) {
        let homes = self.local.keys();
        for (message, &home) in messages.iter().flat_map(|it| std::iter::repeat(it).zip(&homes)) {
            let mut matches = self.plain_matches(home, message);
            if let Some(partition) = self.homes.get_mut(home).filter(|_| !matches.is_empty()) {
                if message.retain {
                    partition.replayer.note_live(self.now, message, Default::default());
                }
                let slots = &mut partition.slots;
                matches.retain(|(index, _)| {
                    node.is_none()
                        || slots.at_mut(*index).is_some_and(|it| it.node.as_ref() == node)
                });
            }
            for (index, options) in &matches {
                self.deliver_one((home, *index), message, options, None);
            }
            self.scratch.matches = matches;
            self.count_mail(1, message.payload.len());
        }
    }

    /// Records on the ticket that one destination refused the message (0x97).
    pub(super) fn refuse_ticket(&mut self, ticket: Option<u32>) {
        self.refuse_with(ticket, ReasonCode::QUOTA_EXCEEDED);
    }

    pub(super) fn refuse_with(&mut self, ticket: Option<u32>, code: ReasonCode) {
        if let Some(ticket) = ticket {
            self.tickets.hold(ticket);
            self.release(ticket, Outcome::Refused(code));
        }
    }

    /// Delivers the message to one session. If a persistent session drops it because its queue is
    /// full (`drop_newest`), the publisher gets a refusal. Any other loss is only counted.
    pub(super) fn deliver_one(
        &mut self,
        (home, index): (HomeKey, u32),
        message: &Arc<Message>,
        options: &MatchedOptions,
        ticket: Option<u32>,
    ) {
        if self.offer((home, index), message, options, ticket) != Some(DropReason::QueueFull) {
            return;
        }
        if options.shared.is_some() {
            self.shared.metrics.count_drop(DropReason::QueueFull);
        }
        let slot = self.homes.get_mut(home).and_then(|it| it.slots.at_mut(index));
        if slot.is_some_and(|slot| slot.session.is_persistent()) {
            self.refuse_ticket(ticket);
        }
    }

    /// Tries to add the message to one session's inbox. Returns the reason if the session dropped
    /// it.
    pub(super) fn offer(
        &mut self,
        (home, index): (HomeKey, u32),
        message: &Arc<Message>,
        options: &MatchedOptions,
        ticket: Option<u32>,
    ) -> Option<DropReason> {
        let mut partition = self.homes.get_mut(home)?;
        let key = partition.slots.key_of(index)?;
        let slot = partition.slots.at_mut(index)?;
        if !self.shared.ports.authorize.may_receive(&slot.client, options.qos, &message.topic) {
            trace::withheld(message, &slot.client);
            return None;
        }

        if slot.residence.is_expected() {
            self.buffer_delivery(key, message, options, ticket);
            return None;
        }
        if slot.replays.is_some() && options.retain != RetainFlag::Set {
            if !self.precede_live(key, message, options) {
                return None;
            }
            partition = self.homes.get_mut(home)?;
        }
        let (ops, tickets) = (&mut self.scratch.ops, &mut self.tickets);
        match partition.admit((self.now, index), (message, options), (ticket, tickets), ops)? {
            Ok(delivered) => self.after_offer(key, delivered, message, ticket),
            Err(code) => {
                self.refuse_with(ticket, code);
                None
            }
        }
    }

    /// Updates the metrics and the journal, and schedules sending, after a session has queued or
    /// dropped a message.
    #[inline]
    fn after_offer(
        &mut self,
        key: SlotKey,
        delivered: Delivered,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> Option<DropReason> {
        if spanmq_trace::is_on() {
            self.trace_offer(key, message, delivered);
        }
        let partition = self.homes.get_mut(key.home)?;
        let slot = partition.slots.at_mut(key.index)?;
        let (mut dropped, is_offline) = (None, slot.conn.is_none());
        // Collect the session's drop counts now, unless it queued the message for a connected
        // client: then `pump` collects them when it sends.
        let drops = if delivered == Delivered::Queued && slot.conn.is_some() {
            Drops::default()
        } else {
            slot.session.take_drops()
        };
        match delivered {
            Delivered::Queued => {
                if !slot.dirty && slot.conn.is_some() {
                    slot.dirty = true;
                    self.outbox.dirty(key);
                }
            }
            Delivered::Spilled => {}
            Delivered::Repeat => partition.store.await_copies(ticket, &mut self.tickets),
            Delivered::Dropped(reason) => dropped = Some(reason),
        }
        let ops = &mut self.scratch.ops;
        if !ops.is_empty() && partition.store.journal(&mut partition.slots, key, ops) {
            partition.store.journal_body(
                message,
                ticket.filter(|_| message.qos.is_acknowledged()),
                &mut self.tickets,
            );
        }
        if self.lagging.is_watching() {
            self.note_lag(key, message);
        }
        self.count_drops(key, &drops);
        if is_offline && delivered == Delivered::Queued {
            self.charge_offline(key);
        }
        dropped
    }

    /// Schedules the session's output to be written at the end of the tick.
    pub(crate) fn mark_dirty(&mut self, key: SlotKey) {
        if let Some(slot) = self.homes.slot_mut(key)
            && !slot.dirty
        {
            slot.dirty = true;
            self.outbox.dirty(key);
        }
    }

    /// Writes the packets that the session is currently allowed to send.
    pub(super) fn pump(&mut self, key: SlotKey) {
        if self.homes.slot(key).is_some_and(|slot| slot.replays.is_some()) {
            self.feed_replays(key);
        }
        let now = self.now;
        let Some(slot) = self.homes.slot_mut(key) else { return };
        slot.dirty = false;
        let Some(conn) = slot.conn.as_mut() else { return };
        let is_stalled = conn.output.io.is_wr_backpressure();
        if is_stalled {
            conn.stalled_since.get_or_insert(now);
        }
        let gate = &conn.output.gate;
        let overtakes = gate.passing() == Passing::Qos0;
        let is_capped = conn.output.pacer().is_some_and(|it| it.is_full());
        if is_stalled || is_capped || gate.is_full() && !overtakes {
            let drops = slot.session.take_drops();
            self.count_drops(key, &drops);
            return;
        }
        let mut outgoing = std::mem::take(&mut self.scratch.outgoing);
        let room = pump_bytes(conn.output.is_idle(), self.limits.output_bytes_max);
        let used = if overtakes {
            let is_held = |topic: &TopicName| gate.holds_qos0(unmounted(&conn.mountpoint, topic));
            slot.session.pump_qos0(now, room, is_held, &mut outgoing)
        } else {
            slot.session.set_held(!gate.is_empty());
            slot.session.pump(now, room, &mut outgoing, &mut self.scratch.ops)
        };
        let drops = slot.session.take_drops();
        self.count_drops(key, &drops);
        self.journal(key);
        if spanmq_trace::is_on() {
            self.trace_outgoing(key, &mut outgoing);
        }
        self.write_outgoing(key, &outgoing, used);
        outgoing.clear();
        self.scratch.outgoing = outgoing;
        if used >= room || self.homes.slot(key).is_some_and(Slot::can_replay) {
            self.mark_dirty(key);
        }
        self.refill(key);
    }

    fn write_outgoing(&mut self, key: SlotKey, outgoing: &[Outgoing], bytes: usize) {
        if outgoing.is_empty() {
            return;
        }
        let Scratch { properties, packets: out, .. } = &mut self.scratch;
        let Some(conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut()) else {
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
                    let date = is_dated
                        .then(|| late_date(&self.shared, self.now, encoder, &publish.message));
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
        conn.activity.messages_sent += sent;
        conn.activity.bytes_sent += bytes as u64;
        self.shared.metrics.messages_sent.add(sent);
    }

    /// Resumes sending messages to a client whose connection could take no more output, for example
    /// after its write buffer has drained.
    pub(crate) fn unstall(&mut self, key: SlotKey, number: u64) {
        if let Some(slot) = self.homes.slot_mut(key)
            && let Some(conn) = slot.conn.as_mut().filter(|conn| conn.number == number)
            && conn.stalled_since.take().is_some()
        {
            self.mark_dirty(key);
        }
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
