//! Sends an MQTT link's messages to the remote, and finds out what became of each. The send engine of
//! the message's node decides whether it is sent again.
//!
//! An MQTT 3.1.1 broker can only refuse by closing the connection or by not acknowledging. So a message
//! that was in flight during two disconnects is sent alone from then on, and an unacknowledged message
//! counts as refused if the remote has acknowledged a later one.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_reason_code::ReasonCode;
use spanmq_topic::Charset;

use super::streams::{MessageRef, Offered, SendResult, Streams, estimated_bytes};
use super::subscriptions::FIRST_ID;
use super::{Command, Remote};
use crate::forward::window::Window;
use crate::line::Progress;
use crate::message::Qos;
use crate::reason::{Reason, ReasonWord};
use crate::send::is_temporary;

/// In-flight window if the remote announces no Receive Maximum and `max_inflight` is not set.
const DEFAULT_WINDOW: u16 = 32;
const LOSSES_UNTIL_ALONE: u32 = 2;
/// A message counts as refused after this many disconnects with only it in flight.
pub(super) const HANGUPS_MAX: u32 = 2;
/// A disconnect is attributed to a message only if it occurs within this time after sending it.
const HANGUP_WITHIN: Duration = Duration::from_secs(2);
/// After this many unspecific errors in a row, the link reconnects, to reach a healthier remote node.
const ERRORS_UNTIL_RECONNECT: u32 = 3;
/// The first and the longest interval between such reconnects, which doubles until a message succeeds.
const RECONNECT_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));
/// Maximum number of messages, or of topics, for which failed sends are remembered. Above it, all
/// those records are cleared.
const FAILURES_MAX: usize = 16_384;
/// After this long without a PUBACK, a ping checks whether the remote has read the message.
const PING_AFTER: Duration = Duration::from_secs(10);
/// After this many timeouts in which the remote skipped a topic's messages and acknowledged others, the
/// topic is sent at QoS 0 for [`IGNORED_FOR`]. Otherwise each of them would cost a reconnect.
const SKIPS_MAX: u32 = 3;
pub(super) const IGNORED_FOR: Duration = Duration::from_secs(600);

struct Flight {
    place: MessageRef,
    message: [u8; 16],
    topic: Arc<str>,
    at: Instant,
}

#[derive(Default)]
struct FailureCounts {
    losses: u32,
    hangups: u32,
}

/// State of a topic on which a message went unacknowledged and none has been acknowledged since.
#[derive(Default)]
struct SilentTopic {
    skips: u32,
    ignored_until: Option<Instant>,
}

/// Sending state that is reset with each new connection.
#[derive(Default)]
struct ConnectionState {
    /// Unacknowledged messages, keyed by their send sequence number.
    flights: BTreeMap<u64, Flight>,
    orders: HashMap<NonZeroU16, u64>,
    /// Messages sent at QoS 0 that TCP has not acknowledged yet.
    departing: VecDeque<MessageRef>,
    /// Bytes that the socket can accept now.
    send_capacity: usize,
    /// Whether only one message may be in flight, because the remote is suspected of refusing that
    /// message.
    is_alone: bool,
    sent: u64,
    /// The highest send sequence number that the remote has acknowledged. A message in flight with
    /// a lower number may have been ignored by the remote.
    answered: u64,
    moved_at: Option<Instant>,
    progress: Option<Progress>,
    pinged_for: Option<u64>,
    /// Number of unspecific errors since the last success.
    errors: u32,
}

pub(super) struct Outbox {
    max_inflight: Option<u16>,
    keeps_retain: bool,
    window: Window,
    pub(super) streams: Streams,
    conn: ConnectionState,
    failures: HashMap<[u8; 16], FailureCounts>,
    silent_topics: HashMap<Arc<str>, SilentTopic>,
    /// Whether the remote has answered nothing since the last acknowledgement timeout.
    is_silent: bool,
    /// When the link may reconnect again because of errors, and the pause before that.
    reconnect: Option<(Instant, Duration)>,
    last_id: u16,
}

impl Outbox {
    pub(super) fn new(max_inflight: Option<u16>, keeps_retain: bool) -> Self {
        Self {
            max_inflight: max_inflight.map(|set| set.min(FIRST_ID / 2)),
            keeps_retain,
            window: Window::new(None, None),
            streams: Streams::default(),
            conn: ConnectionState::default(),
            failures: HashMap::new(),
            silent_topics: HashMap::new(),
            is_silent: false,
            reconnect: None,
            last_id: 0,
        }
    }

    pub(super) fn connected(&mut self, remote: &Remote) {
        let theirs = remote.receive_maximum.or(self.max_inflight).unwrap_or(DEFAULT_WINDOW);
        self.window = Window::new(self.max_inflight, Some(theirs));
        self.conn = ConnectionState::default();
    }

    /// Whether no message awaits its PUBACK.
    pub(super) fn is_idle(&self) -> bool {
        self.conn.flights.is_empty()
    }

    pub(super) fn line(&mut self, send_capacity: usize, departed: usize) {
        self.conn.send_capacity = send_capacity;
        let departing = &mut self.conn.departing;
        for place in departing.drain(..departed.min(departing.len())) {
            self.streams.settle(place, SendResult::Code(ReasonCode::SUCCESS));
        }
    }

    pub(super) fn progress(&mut self, now: Instant, progress: Progress) {
        let ConnectionState { flights, moved_at, .. } = &mut self.conn;
        if flights.values().next().is_some_and(|oldest| progress.delays(oldest.at)) {
            *moved_at = Some(now);
        }
        self.conn.progress = Some(progress);
    }

    /// Sends as many messages as the window and the socket allow. `is_stable` means that the
    /// connection is known to work and has no other pending request that could cause a disconnect.
    pub(super) fn pump(
        &mut self,
        now: Instant,
        remote: &Remote,
        is_stable: bool,
        out: &mut Vec<Command>,
    ) {
        while self.conn.send_capacity > 0
            && let Some((place, message)) = self.next(is_stable)
        {
            self.send(now, remote, place, message, out);
        }
    }

    /// Takes the next message that may be sent.
    fn next(&mut self, is_stable: bool) -> Option<(MessageRef, Offered)> {
        let (node, message) = self.streams.peek()?;
        let failures = self.failures.get(&message.record.id);
        let is_suspect = failures.is_some_and(|it| it.losses >= LOSSES_UNTIL_ALONE);
        let window = self.streams.window_for(message, self.window);
        let limit = if is_suspect || self.conn.is_alone { 1 } else { window };
        if self.conn.flights.len() >= limit || (is_suspect && !is_stable) {
            return None;
        }
        self.conn.is_alone = is_suspect;
        self.streams.take(node)
    }

    fn send(
        &mut self,
        now: Instant,
        remote: &Remote,
        place: MessageRef,
        Offered { mut record, expires_at, class }: Offered,
        out: &mut Vec<Command>,
    ) {
        if expires_at.is_some_and(|at| now >= at) {
            return self.streams.settle(place, SendResult::Expired);
        }
        record.retain &= self.keeps_retain && remote.retain_available;
        record.properties.remove_invalid();
        // A prefix can make the topic too long.
        if Charset::Standard.check_topic(&record.topic).is_err() {
            return self.streams.settle(place, SendResult::Unsendable);
        }
        if !remote.fits_packet_size(&record) {
            return self.streams.settle(place, SendResult::Code(ReasonCode::PACKET_TOO_LARGE));
        }
        self.conn.send_capacity = self.conn.send_capacity.saturating_sub(estimated_bytes(&record));
        let silent = self.silent_topics.get(&record.topic);
        let id = if silent.and_then(|it| it.ignored_until).is_some_and(|until| now < until) {
            self.streams.settle(place, SendResult::Demoted);
            return out.push(Command::Publish {
                id: None,
                record: record.into(),
                class,
                is_tracked: false,
            });
        } else if record.qos == Qos::AtMostOnce || remote.maximum_qos == 0 {
            self.conn.departing.push_back(place);
            None
        } else {
            let id = self.free_id();
            self.conn.sent += 1;
            let flight = Flight { place, message: record.id, topic: record.topic.clone(), at: now };
            self.conn.flights.insert(self.conn.sent, flight);
            self.conn.orders.insert(id, self.conn.sent);
            Some(id)
        };
        out.push(Command::Publish { id, record: record.into(), class, is_tracked: id.is_none() });
    }

    fn free_id(&mut self) -> NonZeroU16 {
        let mut ids = (self.last_id + 1..FIRST_ID).chain(1..FIRST_ID).filter_map(NonZeroU16::new);
        let id = ids.find(|id| !self.conn.orders.contains_key(id));
        let id = id.expect("the window is smaller than the range of ids");
        self.last_id = id.get();
        id
    }

    /// Handles a PUBACK. Returns a reason if the link should reconnect.
    pub(super) fn acknowledged(
        &mut self,
        now: Instant,
        id: NonZeroU16,
        code: ReasonCode,
    ) -> Option<Reason> {
        let conn = &mut self.conn;
        let was_full = conn.flights.len() >= self.window.size();
        let order = conn.orders.remove(&id)?;
        if conn.flights.keys().next() == Some(&order) {
            conn.moved_at = Some(now);
        }
        let flight = conn.flights.remove(&order)?;
        conn.answered = conn.answered.max(order);
        self.window.answered(1, now.saturating_duration_since(flight.at), was_full);
        self.silent_topics.remove(&flight.topic);
        self.is_silent = false;
        self.failures.remove(&flight.message);
        self.streams.settle(flight.place, SendResult::Code(code));
        if !code.is_failure() {
            (self.conn.errors, self.reconnect) = (0, None);
        }
        self.conn.errors += u32::from(is_temporary(code) && code != ReasonCode::QUOTA_EXCEEDED);
        let is_due = self.reconnect.is_none_or(|(at, _)| now >= at);
        if self.conn.errors < ERRORS_UNTIL_RECONNECT || !self.conn.flights.is_empty() || !is_due {
            return None;
        }
        let pause =
            self.reconnect.map_or(RECONNECT_PAUSES.0, |it| RECONNECT_PAUSES.1.min(it.1 * 2));
        self.reconnect = Some((now + pause, pause));
        let detail = format!("{}: reason code 0x{code:02X}", flight.topic);
        Some(Reason::with_detail(ReasonWord::PublishRefused, &detail))
    }

    /// Whether the oldest in-flight message has waited `timeout` for its PUBACK. The wait restarts
    /// whenever the connection transmits data that the message or its PUBACK may be queued behind.
    pub(super) fn is_overdue(
        &mut self,
        now: Instant,
        timeout: Duration,
        out: &mut Vec<Command>,
    ) -> bool {
        let Some((order, oldest)) = self.conn.flights.first_key_value() else { return false };
        if now >= oldest.at + PING_AFTER && self.conn.pinged_for.replace(*order) != Some(*order) {
            out.push(Command::Ping);
        }
        let is_overdue = now >= oldest.at.max(self.conn.moved_at.unwrap_or(oldest.at)) + timeout;
        if is_overdue {
            self.count_unanswered(now, out);
        }
        is_overdue
    }

    /// Reports the in-flight messages that the remote has skipped. If it has twice read messages and
    /// answered none, these make room for others. On a dead connection, no message is blamed.
    fn count_unanswered(&mut self, now: Instant, out: &mut Vec<Command>) {
        let ConnectionState { flights, answered, progress, .. } = &self.conn;
        let is_read = |flight: &Flight| progress.is_some_and(|it| !it.delays(flight.at));
        let (mut warning, mut skipped) = (None, HashSet::new());
        for (order, flight) in flights.iter().filter(|(order, it)| *order < answered || is_read(it))
        {
            if order < answered {
                skipped.insert(flight.topic.clone());
                self.streams.settle(flight.place, SendResult::Ignored);
            } else if self.is_silent {
                self.streams.settle(flight.place, SendResult::Unanswered);
            }
            warning.get_or_insert(&flight.topic);
        }
        let warning = warning.map(|it| Reason::with_detail(ReasonWord::PublishUnacknowledged, it));
        out.extend(warning.map(Command::Warn));
        for topic in skipped {
            let topic = self.silent_topics.entry(topic).or_default();
            topic.skips += 1;
            topic.ignored_until = (topic.skips >= SKIPS_MAX).then(|| now + IGNORED_FOR);
        }
        self.is_silent = true;
    }

    /// Handles a lost connection, and ends the streams through which the nodes pass their buffered
    /// messages to this connection. `hung_up` means that the remote closed the connection, perhaps
    /// because of a message.
    pub(super) fn lost(&mut self, now: Instant, hung_up: bool) {
        if self.failures.len().max(self.silent_topics.len()) > FAILURES_MAX {
            (self.failures, self.silent_topics) = Default::default();
        }
        let ConnectionState { flights, is_alone, .. } = std::mem::take(&mut self.conn);
        for flight in flights.into_values().filter(|_| hung_up) {
            let failures = self.failures.entry(flight.message).or_default();
            failures.losses += 1;
            let is_cause = is_alone && now < flight.at + HANGUP_WITHIN;
            failures.hangups = if is_cause { failures.hangups + 1 } else { 0 };
            if failures.hangups >= HANGUPS_MAX {
                failures.hangups = 0;
                self.streams.settle(flight.place, SendResult::HungUp);
            }
        }
        self.streams.end();
    }
}
