//! Messages towards the client: queued, sent and acknowledged.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;

use super::Session;
use crate::connection::Connection;
use crate::inbox::{Placement, Queued};
use crate::window::Released;
use crate::{
    AckOutcome, AliasUse, Delivered, DropReason, InboxEntry, JournalOp, Limits, MatchedOptions,
    Message, MessageId, Outgoing, OutgoingPublish, Overflow, PubrecOutcome, QoS, RegionRank,
    WindowLimit, packet_size,
};

/// Maximum number of message IDs that a session keeps for deduplication. Duplicates of messages
/// beyond this number go undetected.
const DEDUP_IDS_MAX: usize = 65_536;

impl Session {
    /// Queues a message that matched a subscription of this session.
    ///
    /// Hot path: no allocation beyond growth of the queue and of `ops`.
    pub fn deliver(
        &mut self,
        now: Instant,
        message: &Arc<Message>,
        options: &MatchedOptions,
        ops: &mut Vec<JournalOp>,
    ) -> Delivered {
        if !self.taken.is_empty() && self.taken.remove(&message.id) {
            return Delivered::Repeat;
        }
        let qos = message.qos.min(options.qos);
        if let Some(reason) = self.refusal(now, message, qos) {
            return self.dropped(reason);
        }
        let queued = self.queue_up(message, options, qos);
        let journaled =
            (self.is_persistent() && qos.is_acknowledged()).then(|| queued.entry.clone());
        let delivered = match self.place(now, queued, ops) {
            Placement::Memory => Delivered::Queued,
            Placement::Spilled => Delivered::Spilled,
            Placement::Surplus { is_spilled } => Delivered::Surplus { is_spilled },
            // Do not count a drop, because the caller may still give the message to another member
            // of the shared group.
            Placement::Full if options.shared.is_some() => {
                return Delivered::Dropped(DropReason::QueueFull);
            }
            Placement::Full => return self.dropped(DropReason::QueueFull),
        };
        if options.ids.has_restored() {
            self.doubt_newest();
        }
        if let Some(entry) = journaled {
            ops.push(JournalOp::Enqueued(entry));
        }
        delivered
    }

    /// Remembers messages that this session queued but whose publishers got no acknowledgement, so
    /// that a retransmission yields [`Delivered::Repeat`]. Spilled messages are skipped: their
    /// write to the store failed, so the retransmission is needed.
    pub fn expect_again(&mut self, messages: impl IntoIterator<Item = MessageId>) {
        for id in messages {
            let is_spilled = self.inboxes().any(|it| it.is_spilled(id));
            if self.taken.len() < DEDUP_IDS_MAX && !is_spilled {
                self.taken.insert(id);
            }
        }
    }

    /// Returns the reason to drop a message without queueing it, if there is one.
    fn refusal(&self, now: Instant, message: &Message, qos: QoS) -> Option<DropReason> {
        if self.moved {
            return Some(DropReason::Moved);
        }
        let stores_qos0 = self.limits.store_offline_qos0 && self.is_persistent();
        if !qos.is_acknowledged() && self.connection.is_none() && !stores_qos0 {
            return Some(DropReason::Offline);
        }
        message.is_expired(now).then_some(DropReason::Expired)
    }

    fn dropped(&mut self, reason: DropReason) -> Delivered {
        self.drops.add(reason);
        Delivered::Dropped(reason)
    }

    fn queue_up(&mut self, message: &Arc<Message>, options: &MatchedOptions, qos: QoS) -> Queued {
        let entry = InboxEntry {
            seq: self.next_seq,
            message: message.id,
            size: u32::try_from(message.weight()).unwrap_or(u32::MAX),
            qos,
            retain: options.retain.apply(message.retain),
            ids: options.ids.clone(),
            shared: options.shared.clone(),
        };
        self.next_seq += 1;
        Queued { entry, message: Arc::clone(message) }
    }

    fn place(&mut self, now: Instant, queued: Queued, ops: &mut Vec<JournalOp>) -> Placement {
        if self.inbox.is_full(&self.limits) && self.inbox.sweep_is_due(now) {
            self.sweep(now, ops);
        }
        if self.screening.is_some() {
            self.evict_parked_for(&queued, ops);
        }
        let may_spill = self.is_persistent();
        // Never drop the oldest queued message to make room for a shared-subscription message,
        // because that can go to another group member instead.
        let shared = queued.entry.shared.is_some();
        let drop_oldest = self.limits.overflow == Overflow::DropOldest && !shared;
        let may_grow = !self.is_held || self.displace_oldest(queued.entry.qos, ops);
        let drops = &mut self.drops;
        self.inbox.push(queued, (may_spill, may_grow), drop_oldest, &self.limits, |evicted| {
            drops.add_queued(evicted, DropReason::Evicted);
            if may_spill && evicted.qos.is_acknowledged() {
                ops.push(JournalOp::Dropped { seq: evicted.seq });
            }
        })
    }

    /// Drops expired messages. Call it about once a minute for offline or stalled sessions. Expired
    /// messages are never sent, whether or not this is called.
    pub fn sweep(&mut self, now: Instant, ops: &mut Vec<JournalOp>) {
        let journaled = self.is_persistent();
        let drops = &mut self.drops;
        let parked = self.screening.as_mut().map(|it| &mut it.parked);
        for inbox in parked.into_iter().chain([&mut self.inbox]) {
            inbox.expire(now, self.limits.message_expiry_max_s, |entry, is_own| {
                drops.add_expired(entry, is_own);
                if journaled && entry.qos.is_acknowledged() {
                    ops.push(JournalOp::Dropped { seq: entry.seq });
                }
            });
        }
    }
}

/// Bytes of a PUBREL without properties.
const PUBREL_LEN: usize = 4;

impl Session {
    /// Moves messages from the inbox into the in-flight window, and appends the packets to `out`.
    ///
    /// After a reconnect, retransmissions come first [MQTT-4.4.0-1]: all PUBRELs in PUBREC order,
    /// regardless of `room`, then PUBLISHes with DUP in their original order, within the new
    /// Receive Maximum. `room` is the free space of the output buffer in bytes; the last packet may
    /// exceed it. Returns the total size of the packets.
    pub fn pump(
        &mut self,
        now: Instant,
        room: usize,
        out: &mut Vec<Outgoing>,
        ops: &mut Vec<JournalOp>,
    ) -> usize {
        if self.connection.is_none() || self.needs_screening() {
            return 0;
        }
        let mut used = 0;
        while let Some(packet_id) = self.window.next_pubrel() {
            out.push(Outgoing::Pubrel { packet_id });
            used += PUBREL_LEN;
        }
        while used < room {
            match self.next_packet(now, out, ops) {
                0 => break,
                bytes => used += bytes,
            }
        }
        used
    }

    /// Appends the next packet to `out` and returns its size, or 0 if nothing can be sent now.
    fn next_packet(
        &mut self,
        now: Instant,
        out: &mut Vec<Outgoing>,
        ops: &mut Vec<JournalOp>,
    ) -> usize {
        match self.repeat(now, out, ops) {
            0 => {}
            bytes => return bytes,
        }
        // Treat the window as full while retransmissions are pending, because new messages must not
        // overtake them [MQTT-4.6.0-1].
        let window_has_room = self.window.next_unsent().is_none()
            && self.window_has_room()
            && self.window.has_free_id();
        self.first_send(now, window_has_room, out, ops)
    }

    /// Sends the next queued message for the first time. If the window is full, only QoS 0 is sent.
    fn first_send(
        &mut self,
        now: Instant,
        window_has_room: bool,
        out: &mut Vec<Outgoing>,
        ops: &mut Vec<JournalOp>,
    ) -> usize {
        while let Some(queued) = self.inbox.pop(window_has_room) {
            let Some(connection) = &mut self.connection else { return 0 };
            let len = publish_len(connection, &queued);
            if let Some(reason) = unsendable(connection, &self.limits, now, &queued, len) {
                self.drop_queued(now, &queued, reason, ops);
                continue;
            }
            let Queued { entry, message } = queued;
            let mut packet = publish(connection, now, &entry, message);
            if entry.qos.is_acknowledged() {
                connection.is_held = self.meta.expiry.is_persistent();
                let (message, region) = (packet.message.clone(), connection.region);
                packet.packet_id = Some(self.launch(Queued { entry, message }, region, ops));
            }
            out.push(Outgoing::Publish(packet));
            return len;
        }
        0
    }

    /// Moves a message into the in-flight window and returns its packet ID.
    fn launch(&mut self, queued: Queued, region: RegionRank, ops: &mut Vec<JournalOp>) -> u16 {
        let seq = queued.entry.seq;
        let packet_id = self.window.launch(queued, &self.limits, region);
        self.log(ops, || JournalOp::InFlight { seq, packet_id });
        packet_id
    }

    /// Retransmits the next PUBLISH from an earlier connection, if the window has space.
    fn repeat(&mut self, now: Instant, out: &mut Vec<Outgoing>, ops: &mut Vec<JournalOp>) -> usize {
        while self.window_has_room() {
            let Some(connection) = &mut self.connection else { return 0 };
            let Some(flight) = self.window.next_unsent() else { return 0 };
            let len = publish_len(connection, &flight.queued);
            if len > connection.packet_size_max {
                match self.skip_repeat(out, ops) {
                    0 => continue,
                    bytes => return bytes,
                }
            }
            let Queued { entry, message } = &flight.queued;
            let mut packet = publish(connection, now, entry, message.clone());
            packet.packet_id = Some(flight.packet_id);
            packet.dup = true;
            self.window.mark_sent();
            out.push(Outgoing::Publish(packet));
            return len;
        }
        0
    }

    /// Skips a retransmission that exceeds the client's new Maximum Packet Size, and treats it as
    /// delivered [MQTT-3.1.2-25]. QoS 2 still needs a PUBREL: the client may have received the
    /// PUBLISH earlier, and then keeps the packet ID until it is released.
    fn skip_repeat(&mut self, out: &mut Vec<Outgoing>, ops: &mut Vec<JournalOp>) -> usize {
        let index = self.window.sent();
        let Some(flight) = self.window.next_unsent() else { return 0 };
        self.drops.add_queued(&flight.queued.entry, DropReason::TooLarge);
        if flight.queued.entry.qos != QoS::ExactlyOnce {
            self.end_flight(index, ops);
            return 0;
        }
        let Some(Released { packet_id, seq }) = self.window.release(index) else { return 0 };
        self.log(ops, || JournalOp::Released { seq, packet_id });
        // Sending this PUBREL now keeps PUBRELs in order, because all earlier ones were resent
        // before any PUBLISH was.
        out.push(Outgoing::Pubrel { packet_id });
        PUBREL_LEN
    }

    /// Whether one more flow fits the client's Receive Maximum [MQTT-3.3.4-9] and our byte limit.
    fn window_has_room(&self) -> bool {
        let Some(connection) = &self.connection else { return false };
        let in_use = self.window.in_use();
        let repeating = self.window.next_unsent().is_some();
        in_use < connection.window_max
            && (repeating || in_use == 0 || self.window.bytes() < self.limits.inbox_bytes_max)
    }

    /// How many QoS 1 and 2 messages may be in flight to the connected client.
    #[must_use]
    pub fn window_max(&self) -> Option<usize> {
        Some(self.connection.as_ref()?.window_max)
    }

    /// Why the window is full, if messages are waiting for room in it. Those of a retained replay wait
    /// outside the session, so the caller says whether one is running.
    #[must_use]
    pub fn window_limit(&self, is_replaying: bool) -> Option<WindowLimit> {
        let window_max = self.window_max()?;
        let is_waiting =
            is_replaying || self.inbox.acknowledged() > 0 || self.window.next_unsent().is_some();
        if !is_waiting || self.window_has_room() {
            None
        } else if self.window.in_use() < window_max {
            Some(WindowLimit::Bytes)
        } else if window_max < self.limits.in_flight_max.into() {
            Some(WindowLimit::ReceiveMaximum)
        } else {
            Some(WindowLimit::InFlightMax)
        }
    }

    #[cold]
    fn drop_queued(
        &mut self,
        now: Instant,
        queued: &Queued,
        reason: DropReason,
        ops: &mut Vec<JournalOp>,
    ) {
        match reason {
            DropReason::Expired => {
                self.drops.add_expired(&queued.entry, queued.message.is_expired(now))
            }
            _ => self.drops.add_queued(&queued.entry, reason),
        }
        if queued.entry.qos.is_acknowledged() {
            self.log(ops, || JournalOp::Dropped { seq: queued.entry.seq });
        }
    }
}

/// The size of the PUBLISH, assuming that it sets a topic alias. With a known alias it is shorter.
#[inline]
pub(super) fn publish_len(connection: &Connection, queued: &Queued) -> usize {
    packet_size::publish_len(
        connection.version,
        &queued.message,
        queued.entry.qos != QoS::AtMostOnce,
        !connection.aliases_out.is_off(),
        queued.entry.ids.wire_len(),
    )
}

/// The reason to drop a queued message of `len` bytes instead of sending it, if there is one.
#[inline]
pub(super) fn unsendable(
    connection: &Connection,
    limits: &Limits,
    now: Instant,
    queued: &Queued,
    len: usize,
) -> Option<DropReason> {
    // Unlike the limit of a session's queue, a site's maximum age includes the time in a link.
    let is_too_old = |max_age_s: u32| {
        let age = now.saturating_duration_since(queued.message.received);
        !queued.entry.retain && age.as_secs() >= u64::from(max_age_s)
    };
    if queued.is_expired(now, limits.message_expiry_max_s)
        || connection.max_age_s.is_some_and(is_too_old)
    {
        Some(DropReason::Expired)
    } else {
        (len > connection.packet_size_max).then_some(DropReason::TooLarge)
    }
}

/// Builds the outgoing PUBLISH. The caller sets the packet ID.
#[inline(always)] // Builds the packet in place, instead of copying it twice.
pub(super) fn publish(
    connection: &mut Connection,
    now: Instant,
    entry: &InboxEntry,
    message: Arc<Message>,
) -> OutgoingPublish {
    let v5 = connection.version.is_v5();
    OutgoingPublish {
        packet_id: None,
        qos: entry.qos,
        retain: entry.retain,
        dup: false,
        subscription_ids: if v5 { entry.ids.clone() } else { Default::default() },
        message_expiry: match connection.max_age_s {
            _ if !v5 => None,
            Some(max_age_s) if !entry.retain => Some(message.expiry_within(now, max_age_s)),
            _ => message.remaining_expiry(now),
        },
        alias: match connection.is_held && !entry.qos.is_acknowledged() {
            true => AliasUse::None,
            false => connection.aliases_out.take(&message.topic),
        },
        message,
    }
}

impl Session {
    /// Handles a PUBACK from the client. The reason code is ignored: a failure also ends the flow
    /// [MQTT-4.4.0-2], and a shared message is not given to another member [MQTT-4.8.2-6].
    pub fn on_puback(&mut self, packet_id: u16, ops: &mut Vec<JournalOp>) -> AckOutcome {
        let found = self.window.find(packet_id);
        let Some(index) = found.or_else(|| self.window.recall(packet_id, QoS::AtLeastOnce)) else {
            return match self.window.find_released(packet_id) {
                Some(_) => AckOutcome::WrongFlow,
                None => AckOutcome::Unknown,
            };
        };
        if self.window.unacked()[index].queued.entry.qos != QoS::AtLeastOnce {
            return AckOutcome::WrongFlow;
        }
        self.end_flight(index, ops);
        AckOutcome::Done
    }

    /// Handles a PUBREC from the client. A failure code ends the flow [MQTT-4.4.0-2]. Pass
    /// [`ReasonCode::SUCCESS`] for MQTT 3.1.1.
    pub fn on_pubrec(
        &mut self,
        packet_id: u16,
        code: ReasonCode,
        ops: &mut Vec<JournalOp>,
    ) -> PubrecOutcome {
        let found = self.window.find(packet_id);
        let Some(index) = found.or_else(|| self.window.recall(packet_id, QoS::ExactlyOnce)) else {
            return match self.window.find_released(packet_id) {
                Some(_) => PubrecOutcome::Release,
                None => PubrecOutcome::Unknown,
            };
        };
        if self.window.unacked()[index].queued.entry.qos != QoS::ExactlyOnce {
            return PubrecOutcome::WrongFlow;
        }
        if code.is_failure() {
            self.end_flight(index, ops);
            return PubrecOutcome::Ended;
        }
        if let Some(Released { packet_id, seq }) = self.window.release(index) {
            self.log(ops, || JournalOp::Released { seq, packet_id });
        }
        PubrecOutcome::Release
    }

    /// Handles a PUBCOMP from the client, which ends the flow whatever its reason code.
    pub fn on_pubcomp(&mut self, packet_id: u16, ops: &mut Vec<JournalOp>) -> AckOutcome {
        let Some(index) = self.window.find_released(packet_id) else {
            return match self.window.find(packet_id) {
                Some(_) => AckOutcome::WrongFlow,
                None => AckOutcome::Unknown,
            };
        };
        if let Some(Released { packet_id, seq }) = self.window.remove_released(index) {
            self.log(ops, || JournalOp::Acked { seq, packet_id });
        }
        AckOutcome::Done
    }

    pub(super) fn end_flight(&mut self, index: usize, ops: &mut Vec<JournalOp>) {
        if let Some(flight) = self.window.remove(index) {
            let (seq, packet_id) = (flight.queued.entry.seq, flight.packet_id);
            self.log(ops, || JournalOp::Acked { seq, packet_id });
        }
    }
}
