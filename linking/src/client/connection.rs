//! An open MQTT client connection: sends and receives packets, pings, and tracks progress.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ntex_mqtt::v5::codec::QoS;
use spanmq_compress::{Compressor, Effort};
use spanmq_link_protocol::config::Compression;
use spanmq_link_protocol::forward::ClassTag;
use spanmq_link_protocol::line::{Liveness, Progress, Stall, Traffic};
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::{Alias, Aliases, Remote, UNSENT_BYTES_MAX, Variant};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::{digest, fetch};

use super::budget::Budget;
use super::decode::{Acknowledgement, Offers, Packet, Packets};
use super::encode::{self, Purpose};
use super::login::Login;
use super::server::Server;
use super::stream::Stream;

/// Maximum packets per received batch, so that the thread's other actors are not starved.
const BATCH_PACKETS_MAX: usize = 1_024;

/// An open MQTT connection to the remote. Dropping it closes the socket.
pub(crate) struct Connection {
    stream: Stream,
    /// The index of the connected address in the link's `server` setting, and what it resolved to.
    pub(crate) peer: (usize, SocketAddr),
    server: Arc<Server>,
    pub(crate) variant: Variant,
    is_link_protocol: bool,
    has_will: bool,
    keepalive_s: u16,
    /// How long the connection may make no progress.
    pub(crate) silence_max: Duration,
    packet_bytes_max: usize,
    aliases: RefCell<Aliases>,
    packets: RefCell<Packets>,
    /// The uncompressed size of all packets that were handed to the caller.
    taken_bytes: Cell<u64>,
    /// Counts the calls of [`Self::note_activity`].
    activity: Cell<u64>,
    liveness: RefCell<Liveness>,
    stall: RefCell<Stall>,
    /// The socket's byte counts as last reported to the state that the link's connections share.
    traffic: Cell<Traffic>,
    /// Batches of written QoS 0 messages that TCP has not acknowledged yet. Each has its number of
    /// messages, and the offset in the TCP stream at which it ends.
    tracked: RefCell<VecDeque<(usize, u64)>>,
    /// Byte accounting, present only if the link has traffic classes or a cap.
    budget: Option<RefCell<Budget>>,
}

impl Connection {
    pub(super) fn new(
        login: &Login,
        (stream, peer): (Stream, (usize, SocketAddr)),
        mut packets: Packets,
        (remote, offers): (&Remote, &Offers),
        round_trip: Duration,
    ) -> Self {
        let packet_bytes_max = remote.maximum_packet_size.map_or(usize::MAX, |size| size as usize);
        let effort = match login.link.compression {
            Compression::Auto => Some(Effort::Limited),
            Compression::Always => Some(Effort::Unlimited),
            Compression::Off => None,
        };
        let mut aliases = Aliases::new(
            if effort.is_some() { offers.topic_alias_max } else { 0 },
            !login.server.misses_aliases.load(Ordering::Relaxed),
        );
        if let Some(effort) = effort.filter(|_| offers.compresses)
            && let Some(compressor) = Compressor::new(effort, packet_bytes_max, Instant::now())
        {
            stream.write(&[&effort.acceptance()]);
            stream.use_compressor(compressor);
            packets.expect_compression();
            aliases = Aliases::default();
        }
        let seconds = |seconds: u16| Duration::from_secs(seconds.into());
        let ours = seconds(login.keepalive_s);
        let theirs = remote.keepalive_s.filter(|it| *it > 0).map_or(ours, seconds);
        let ping_period = ours.min(theirs) / if login.is_link_protocol { 3 } else { 2 };
        let silence_max = ours * 3 / 2;
        let is_behind_buffer = login.server.is_behind_buffer.load(Ordering::Relaxed);
        let budget =
            || Budget::new(login.link.buffer.classes.clone(), stream.written(), round_trip);
        Self {
            budget: login.link.has_budget().then(budget).map(RefCell::new),
            stream,
            peer,
            server: login.server.clone(),
            variant: remote.variant,
            is_link_protocol: login.is_link_protocol,
            has_will: login.will_topic.is_some(),
            keepalive_s: login.keepalive_s,
            silence_max,
            packet_bytes_max,
            aliases: aliases.into(),
            packets: packets.into(),
            taken_bytes: Cell::new(0),
            activity: Cell::new(0),
            liveness: Liveness::new(Instant::now(), ping_period, silence_max, is_behind_buffer)
                .into(),
            stall: RefCell::default(),
            traffic: Cell::default(),
            tracked: RefCell::default(),
        }
    }

    /// Waits for input and returns up to `count` complete packets, possibly none. Cancel-safe.
    ///
    /// # Errors
    /// The reason why the connection ended. All earlier packets are returned first.
    pub(crate) async fn receive(&self, count: usize) -> Result<Vec<Packet>, Reason> {
        tokio::task::coop::consume_budget().await;
        let mut first = self.next()?;
        if first.is_none() {
            let mut bytes = ntex_bytes::BytesMut::new();
            self.stream.read(&mut bytes).await?;
            self.with_budget(|budget| budget.queue.received(self.stream.received()));
            self.packets.borrow_mut().extend(&bytes);
            first = self.next()?;
        }
        let Some(first) = first else { return Ok(Vec::new()) };
        let more = std::iter::from_fn(|| self.next().ok()?);
        Ok(std::iter::once(first).chain(more).take(count.clamp(1, BATCH_PACKETS_MAX)).collect())
    }

    /// The uncompressed size of all packets that [`Self::receive`] has returned.
    pub(crate) fn taken_bytes(&self) -> u64 {
        self.taken_bytes.get()
    }

    /// Tells the keep-alive check that received packets are being handled. Nothing may arrive on the
    /// socket for a long time while a slow reader works through what is already buffered.
    pub(crate) fn note_activity(&self) {
        self.activity.set(self.activity.get() + 1);
    }

    fn next(&self) -> Result<Option<Packet>, Reason> {
        let packet = self.packets.borrow_mut().next();
        let packet = packet.map_err(|reason| self.ended(reason))?;
        match packet {
            None => return Ok(None),
            Some(Packet::Pong) => {
                if let Some(pinged_at) = self.liveness.borrow().unanswered_since() {
                    self.server.probes.lock().answered(Instant::now(), pinged_at);
                }
                self.liveness.borrow_mut().answered();
                self.with_budget(|budget| budget.queue.answered(Instant::now()));
            }
            Some(Packet::PubAck { id, code, .. }) => {
                self.aliases.borrow_mut().acknowledged(id, code);
            }
            Some(_) => {}
        }
        self.note_activity();
        let bytes = self.packets.borrow().last_bytes() as u64;
        self.taken_bytes.set(self.taken_bytes.get() + bytes);
        self.server.meter.received_uncompressed.fetch_add(bytes, Ordering::Relaxed);
        Ok(packet)
    }

    /// Handles a DISCONNECT or a malformed packet, and returns the reason to report.
    fn ended(&self, reason: Reason) -> Reason {
        let code = self.packets.borrow().disconnect_code;
        if code.is_some_and(|code| self.aliases.borrow().suspects_missed_alias(code)) {
            self.server.misses_aliases.store(true, Ordering::Relaxed);
        }
        match reason.word {
            ReasonWord::NotMqtt if self.is_link_protocol => {
                Reason { word: ReasonWord::ProtocolError, ..reason }
            }
            _ => reason,
        }
    }

    /// Sends a ping if one is due, and returns any transfer progress. Call at least once a second.
    ///
    /// # Errors
    /// The connection has made no progress for 1.5 times the keep-alive interval.
    pub(crate) fn check(&self) -> Result<Option<Progress>, Reason> {
        let (now, mut traffic) = (Instant::now(), self.measure());
        traffic.received += self.activity.get();
        let verdict = self.liveness.borrow_mut().check(now, traffic);
        if verdict.is_dead {
            return Err(ReasonWord::KeepAliveTimeout.into());
        }
        if verdict.is_queueing {
            self.server.line.lock().moved(now);
            self.server.probes.lock().queueing(now);
        }
        let is_probed = self.server.probes.lock().wants_ping(self.liveness.borrow().pinged_at());
        if verdict.wants_ping || is_probed {
            self.ping();
        }
        Ok(verdict.progress)
    }

    /// Whether this connection has lost its path, while others of the link work. Only for a connection
    /// that carries little data. Call about once a second.
    pub(crate) fn is_cut_off(&self) -> bool {
        let (traffic, round_trip) = (self.measure(), *self.server.round_trip.lock());
        let probes = &mut self.server.probes.lock();
        self.stall.borrow_mut().is_cut_off(Instant::now(), traffic, round_trip, probes)
    }

    /// Reads the socket's byte counts and reports the change to the link's shared `Line` state.
    fn measure(&self) -> Traffic {
        self.count_for(None);
        let before = self.traffic.get();
        if before.acknowledged == self.stream.written() {
            return Traffic { received: self.stream.received(), ..before };
        }
        let now = self.stream.traffic();
        self.traffic.set(now);
        let mut line = self.server.line.lock();
        line.holds(before.written - before.acknowledged, now.written - now.acknowledged);
        line.acknowledged(Instant::now(), now.acknowledged.saturating_sub(before.acknowledged));
        now
    }

    /// The number of message bytes that may be written now.
    pub(crate) fn room(&self) -> usize {
        let traffic @ Traffic { written, acknowledged, .. } = self.measure();
        let (mut allowed, mut is_full) = (usize::MAX, self.stream.is_full());
        if let Some(budget) = &self.budget {
            if budget.borrow().queue.wants_ping(written) {
                self.ping();
            }
            let now = Instant::now();
            let unread_room = budget.borrow_mut().queue.room(now, traffic);
            let rate_left = self.server.meter.rate_left(now);
            if rate_left == 0 {
                // Record progress, so that a pause forced by the rate cap is not seen as a stall.
                self.server.line.lock().moved(now);
            }
            (allowed, is_full) = (unread_room.min(rate_left), is_full || unread_room == 0);
        }
        self.server.line.lock().room(written - acknowledged, is_full).min(allowed)
    }

    /// Maximum bytes that one node may have taken from its link buffer but not yet sent on this
    /// connection. The limit is low if the link has classes or a cap, because a message that has
    /// left the buffer can no longer be replaced by a newer value, or overtaken within its class.
    pub(crate) fn unsent_bytes_max(&self) -> usize {
        let Some(portion) = self.with_budget(|budget| budget.queue.portion()) else {
            return UNSENT_BYTES_MAX;
        };
        let rate = self.server.meter.throttle.lock().rate();
        let bytes = rate.map_or(u64::MAX, |rate| rate / 4).min(2 * portion);
        usize::try_from(bytes).map_or(UNSENT_BYTES_MAX, |bytes| bytes.min(UNSENT_BYTES_MAX))
    }

    /// Counts the bytes of the packets written next towards `class` in the link's metrics, until
    /// the socket's byte counts are next read.
    pub(crate) fn count_for(&self, class: Option<ClassTag>) {
        self.with_budget(|budget| budget.switch(class, &self.stream, &self.server.meter));
    }

    fn with_budget<T>(&self, call: impl FnOnce(&mut Budget) -> T) -> Option<T> {
        self.budget.as_ref().map(|budget| call(&mut budget.borrow_mut()))
    }

    /// Records that `count` QoS 0 messages were written since the last call.
    pub(crate) fn track(&self, count: usize) {
        if count > 0 {
            self.tracked.borrow_mut().push_back((count, self.stream.written()));
        }
    }

    /// Returns how many tracked QoS 0 messages TCP has acknowledged since the last call.
    pub(crate) fn departed(&self) -> usize {
        let mut tracked = self.tracked.borrow_mut();
        let acknowledged = if tracked.is_empty() { 0 } else { self.measure().acknowledged };
        let departed = std::iter::from_fn(|| tracked.pop_front_if(|(_, end)| *end <= acknowledged));
        departed.map(|(count, _)| count).sum()
    }

    fn write(&self, parts: &[&[u8]]) {
        self.stream.write(parts);
        let bytes = parts.iter().map(|part| part.len()).sum();
        self.with_budget(|budget| budget.wrote(bytes));
        if self.liveness.borrow_mut().wrote(bytes) {
            self.ping();
        }
    }

    fn send(&self, packet: encode::Encoded) {
        match packet {
            Ok(bytes) => self.write(&[&bytes]),
            Err(error) => {
                tracing::warn!(?error, "a packet of a link cannot be encoded");
                self.stream.close();
            }
        }
    }

    /// Sends a message as an ordinary PUBLISH, for a link with `protocol = mqtt`.
    pub(crate) fn publish(&self, id: Option<NonZeroU16>, record: &MessageRecord) {
        let alias = self.aliases.borrow_mut().of(&record.topic, id);
        let mut packet = encode::publish(self.variant, id, record, alias);
        if matches!(alias, Alias::Set(_))
            && packet.as_ref().is_ok_and(|it| it.len() > self.packet_bytes_max)
        {
            self.aliases.borrow_mut().withdraw(&record.topic, id);
            packet = encode::publish(self.variant, id, record, Alias::None);
        }
        self.send(packet);
    }

    /// Sends a link protocol PUBLISH, whose payload is one message or a bundle of messages.
    pub(crate) fn forward(&self, topic: &str, id: Option<NonZeroU16>, payload: &[u8]) {
        self.write(&[&encode::forward_head(topic, id, payload.len()), payload]);
    }

    /// Sends a link protocol control packet. `answer` is its Response-Topic and Correlation-Data.
    ///
    /// # Errors
    /// The packet exceeds the remote's maximum packet size.
    pub(crate) fn control(
        &self,
        topic: &str,
        id: Option<NonZeroU16>,
        payload: &[u8],
        answer: Option<(&str, &str)>,
    ) -> Result<(), Reason> {
        let packet = encode::control(topic, id, payload, answer).ok();
        let packet = packet.filter(|bytes| bytes.len() <= self.packet_bytes_max);
        self.write(&[&packet.ok_or(ReasonWord::PacketTooLarge)?]);
        Ok(())
    }

    pub(crate) fn subscribe(&self, id: NonZeroU16, filters: &[String], purpose: Purpose) {
        self.send(encode::subscribe(self.variant, id, filters, purpose));
    }

    /// Asks a SpanMQ remote for a digest of the retained messages that match `filter`.
    pub(crate) fn ask_digest(&self, id: NonZeroU16, filter: &str, query: &str) {
        self.send(encode::query(
            id,
            (&[filter.to_owned()], QoS::AtMostOnce),
            digest::QUERY_PROPERTY,
            query,
        ));
    }

    /// Asks a SpanMQ remote for retained messages, with the right that the link's subscriptions need.
    pub(crate) fn fetch(&self, filters: &[String], query: &str) {
        self.send(encode::query(
            fetch::PACKET_ID,
            (filters, QoS::AtLeastOnce),
            fetch::QUERY_PROPERTY,
            query,
        ));
    }

    pub(crate) fn unsubscribe(&self, id: NonZeroU16, filters: &[String]) {
        self.send(encode::unsubscribe(self.variant, id, filters));
    }

    pub(crate) fn acknowledge(&self, acknowledgement: Acknowledgement) {
        self.write(&[&acknowledgement.0]);
    }

    pub(crate) fn ping(&self) {
        self.stream.write(&[&[0xC0, 0]]);
        let (now, written) = (Instant::now(), self.stream.written());
        self.liveness.borrow_mut().pinged(now, written);
        self.with_budget(|budget| budget.queue.pinged(now, written));
    }

    /// Returns the number of pings answered and the number sent.
    pub(crate) fn pings(&self) -> (u64, u64) {
        self.liveness.borrow().pings()
    }

    /// Closes the connection. If it has a will, DISCONNECT is left out, because that would cancel it.
    pub(crate) fn disconnect(&self) {
        if !self.has_will {
            self.stream.write(&[&[0xE0, 0]]);
        }
        self.stream.close();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Traffic { written, acknowledged, .. } = self.traffic.get();
        self.server.line.lock().holds(written - acknowledged, 0);
        let (now, liveness) = (Instant::now(), self.liveness.borrow());
        self.server.keep_alive.lock().connection_ended(now, self.keepalive_s, &liveness);
        if liveness.suspects_buffer(now) {
            self.server.is_behind_buffer.store(true, Ordering::Relaxed);
        }
    }
}
