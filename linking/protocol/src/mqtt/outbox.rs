//! Messages on their way to the remote. They stay in the buffers of their nodes until they are done.
//!
//! A message that the remote will never take must not hold up the others for ever. MQTT 3.1.1 can only
//! refuse by hanging up or by not answering. A message that was under way at two losses goes alone from
//! then on. One without an answer is given up once the remote has shown that it answers others.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::streams::{Offered, Place, SendResult, Streams, weight};
use super::subscriptions::FIRST_ID;
use super::{Command, Remote};
use crate::forward::window::Window;
use crate::forward::{SILENCES_MAX, TOO_LARGE};
use crate::line::Progress;
use crate::message::{MessageRecord, Qos};
use crate::reason::{Reason, ReasonWord};

/// Messages under way to a remote that names no limit, unless `max_inflight` is set.
const UNTOLD_WINDOW: u16 = 32;
const LOSSES_UNTIL_ALONE: u32 = 2;
/// A message is given up when the remote has hung up on it alone this often.
pub(super) const HANGUPS_MAX: u32 = 3;
/// A connection that lasts longer after a message was not closed because of it.
const HANGUP_WITHIN: Duration = Duration::from_secs(2);
/// A message is given up when it was refused this often with a code that may pass.
pub(super) const REFUSALS_MAX: u32 = 20;
/// Messages and topics whose failures are remembered; beyond that, all start afresh.
const STRIKES_MAX: usize = 16_384;
/// After this wait for an answer, a ping finds out whether the remote has read the message.
const PING_AFTER: Duration = Duration::from_secs(10);
/// A topic of which two messages were given up is sent at QoS 0 for this long.
pub(super) const IGNORED_FOR: Duration = Duration::from_secs(600);
const UNSPECIFIED: u8 = 0x80;
const QUOTA_EXCEEDED: u8 = 0x97;

struct Flight {
    place: Place,
    message: [u8; 16],
    topic: Arc<str>,
    retain: bool,
    at: Instant,
    /// It was taken from behind messages that have no answer.
    is_probe: bool,
}

#[derive(Default)]
struct Strikes {
    losses: u32,
    hangups: u32,
    refusals: u32,
    silences: u32,
    was_overtaken: bool,
}

/// A topic with an unanswered message, and without an answered one since.
#[derive(Default)]
struct SilentTopic {
    given_up: u32,
    ignored_until: Option<Instant>,
}

/// What belongs to one connection.
#[derive(Default)]
struct Round {
    /// By the order of sending.
    flights: BTreeMap<u64, Flight>,
    orders: HashMap<NonZeroU16, u64>,
    /// Sent at QoS 0, and not yet acknowledged by TCP.
    departing: VecDeque<Place>,
    /// Bytes that the line takes now.
    room: usize,
    /// The one message under way is a suspect.
    is_alone: bool,
    sent: u64,
    /// Flights before this order have been overtaken by an answered one.
    answered: u64,
    moved_at: Option<Instant>,
    progress: Option<Progress>,
    pinged_for: Option<u64>,
    wants_probe: bool,
}

pub(super) struct Outbox {
    max_inflight: Option<u16>,
    keeps_retain: bool,
    window: Window,
    pub(super) streams: Streams,
    round: Round,
    strikes: HashMap<[u8; 16], Strikes>,
    silent_topics: HashMap<Arc<str>, SilentTopic>,
    /// The last connection ended with messages that the remote has left unanswered twice.
    is_blocked: bool,
    last_id: u16,
}

impl Outbox {
    pub(super) fn new(max_inflight: Option<u16>, keeps_retain: bool) -> Self {
        Self {
            max_inflight: max_inflight.map(|set| set.min(FIRST_ID / 2)),
            keeps_retain,
            window: Window::new(None, None),
            streams: Streams::default(),
            round: Round::default(),
            strikes: HashMap::new(),
            silent_topics: HashMap::new(),
            is_blocked: false,
            last_id: 0,
        }
    }

    pub(super) fn connected(&mut self, remote: &Remote) {
        let theirs = remote.receive_maximum.or(self.max_inflight).unwrap_or(UNTOLD_WINDOW);
        self.window = Window::new(self.max_inflight, Some(theirs));
        self.round = Round { wants_probe: self.is_blocked, ..Round::default() };
    }

    pub(super) fn line(&mut self, room: usize, departed: usize) {
        self.round.room = room;
        let departing = &mut self.round.departing;
        for place in departing.drain(..departed.min(departing.len())) {
            self.streams.settle(place, SendResult::Code(0));
        }
    }

    pub(super) fn progress(&mut self, now: Instant, progress: Progress) {
        let Round { flights, moved_at, .. } = &mut self.round;
        if flights.values().next().is_some_and(|oldest| progress.delays(oldest.at)) {
            *moved_at = Some(now);
        }
        self.round.progress = Some(progress);
    }

    /// Sends what the window and the line allow. `is_calm`: the connection has proved to work, and no
    /// other request could be what ends it.
    pub(super) fn pump(
        &mut self,
        now: Instant,
        remote: &Remote,
        is_calm: bool,
        out: &mut Vec<Command>,
    ) {
        while self.round.room > 0
            && let Some((place, message, is_probe)) = self.next(is_calm)
        {
            self.send(now, remote, (place, is_probe), message, out);
        }
    }

    /// The next message that may leave, and whether it is a probe.
    fn next(&mut self, is_calm: bool) -> Option<(Place, Offered, bool)> {
        let (node, message) = self.streams.peek()?;
        let strikes = self.strikes.get(&message.record.id);
        let is_suspect =
            strikes.is_some_and(|it| it.losses >= LOSSES_UNTIL_ALONE || it.refusals > 0);
        let room = if is_suspect || self.round.is_alone { 1 } else { self.window.size() };
        if self.round.flights.len() >= room || (is_suspect && !is_calm) {
            return None;
        }
        self.round.is_alone = is_suspect;
        // Unanswered messages fill the window. One on another topic shows whether the remote answers at all.
        let is_other = |it: &MessageRecord| {
            it.qos != Qos::AtMostOnce && !self.silent_topics.contains_key(&it.topic)
        };
        let wants_probe = std::mem::take(&mut self.round.wants_probe);
        let probe = wants_probe.then(|| self.streams.find(is_other)).flatten();
        let (node, position) = probe.unwrap_or((node, 0));
        let (place, message) = self.streams.take(node, position)?;
        Some((place, message, probe.is_some()))
    }

    fn send(
        &mut self,
        now: Instant,
        remote: &Remote,
        (place, is_probe): (Place, bool),
        Offered { mut record, expires_at, class }: Offered,
        out: &mut Vec<Command>,
    ) {
        if expires_at.is_some_and(|at| now >= at) {
            return self.streams.settle(place, SendResult::Expired);
        }
        record.retain &= self.keeps_retain && remote.retain_available;
        if !remote.has_room_for(&record) {
            out.push(Command::Warn(refusal(&record.topic, TOO_LARGE)));
            return self.streams.settle(place, SendResult::Code(TOO_LARGE));
        }
        self.round.room = self.round.room.saturating_sub(weight(&record));
        let silent = self.silent_topics.get(&record.topic);
        let id = if silent.and_then(|it| it.ignored_until).is_some_and(|until| now < until) {
            self.streams.settle(place, SendResult::Ignored);
            return out.push(Command::Publish {
                id: None,
                record: record.into(),
                class,
                is_tracked: false,
            });
        } else if record.qos == Qos::AtMostOnce || remote.maximum_qos == 0 {
            self.round.departing.push_back(place);
            None
        } else {
            let id = self.free_id();
            let (message, topic, retain) = (record.id, record.topic.clone(), record.retain);
            self.round.sent += 1;
            let flight = Flight { place, message, topic, retain, at: now, is_probe };
            self.round.flights.insert(self.round.sent, flight);
            self.round.orders.insert(id, self.round.sent);
            Some(id)
        };
        out.push(Command::Publish { id, record: record.into(), class, is_tracked: id.is_none() });
    }

    fn free_id(&mut self) -> NonZeroU16 {
        let mut ids = (self.last_id + 1..FIRST_ID).chain(1..FIRST_ID).filter_map(NonZeroU16::new);
        let id = ids.find(|id| !self.round.orders.contains_key(id));
        let id = id.expect("the window is smaller than the range of ids");
        self.last_id = id.get();
        id
    }

    /// Returns why to start over on a new connection, which may lead to a healthier node of the remote.
    pub(super) fn acknowledged(
        &mut self,
        now: Instant,
        id: NonZeroU16,
        code: u8,
        out: &mut Vec<Command>,
    ) -> Option<Reason> {
        let round = &mut self.round;
        let was_full = round.flights.len() >= self.window.size();
        let order = round.orders.remove(&id)?;
        if round.flights.keys().next() == Some(&order) {
            round.moved_at = Some(now);
        }
        let flight = round.flights.remove(&order)?;
        round.answered = round.answered.max(order);
        self.window.answered(1, now.saturating_duration_since(flight.at), was_full);
        self.silent_topics.remove(&flight.topic);
        self.is_blocked = false;
        if flight.is_probe {
            self.strikes.values_mut().for_each(|it| it.was_overtaken |= it.silences > 0);
        }
        if code >= UNSPECIFIED {
            out.push(Command::Warn(refusal(&flight.topic, code)));
        }
        if matches!(code, UNSPECIFIED | 0x83 | 0x91 | QUOTA_EXCEEDED) {
            let strikes = self.strikes.entry(flight.message).or_default();
            strikes.refusals += 1;
            // A full disk or a spent quota would refuse the next message too; a full store of
            // retained messages would not.
            if strikes.refusals < REFUSALS_MAX || (code == QUOTA_EXCEEDED && !flight.retain) {
                return Some(refusal(&flight.topic, code));
            }
        }
        self.strikes.remove(&flight.message);
        self.streams.settle(flight.place, SendResult::Code(code));
        None
    }

    /// Whether the oldest message has been without an answer and without progress for `timeout`.
    pub(super) fn is_overdue(
        &mut self,
        now: Instant,
        timeout: Duration,
        out: &mut Vec<Command>,
    ) -> bool {
        let Some((order, oldest)) = self.round.flights.first_key_value() else { return false };
        if now >= oldest.at + PING_AFTER && self.round.pinged_for.replace(*order) != Some(*order) {
            out.push(Command::Ping);
        }
        let is_overdue = now >= oldest.at.max(self.round.moved_at.unwrap_or(oldest.at)) + timeout;
        if is_overdue {
            self.strike_unanswered(now, out);
        }
        is_overdue
    }

    /// Counts against the messages that the remote has read. On a dead line there are none.
    fn strike_unanswered(&mut self, now: Instant, out: &mut Vec<Command>) {
        let Round { flights, answered, progress, .. } = &self.round;
        let is_read = |flight: &Flight| progress.is_some_and(|it| !it.delays(flight.at));
        let mut warning = None;
        for (order, flight) in flights.iter().filter(|(order, it)| *order < answered || is_read(it))
        {
            let strikes = self.strikes.entry(flight.message).or_default();
            strikes.silences += 1;
            strikes.was_overtaken |= order < answered;
            let topic = self.silent_topics.entry(flight.topic.clone()).or_default();
            let mut result = "it is sent again";
            if strikes.silences >= SILENCES_MAX && strikes.was_overtaken {
                self.strikes.remove(&flight.message);
                self.streams.settle(flight.place, SendResult::Ignored);
                topic.given_up += 1;
                topic.ignored_until = (topic.given_up > 1).then(|| now + IGNORED_FOR);
                result = "it is dropped";
            } else {
                self.is_blocked |= strikes.silences >= SILENCES_MAX;
            }
            warning.get_or_insert_with(|| format!("{}: {result}", flight.topic));
        }
        let warning = warning.map(|it| Reason::with_detail(ReasonWord::PublishUnacknowledged, &it));
        out.extend(warning.map(Command::Warn));
    }

    /// Ends all streams. `hung_up`: the remote has closed the connection, perhaps because of a message.
    pub(super) fn lost(&mut self, now: Instant, hung_up: bool, out: &mut Vec<Command>) {
        if self.strikes.len().max(self.silent_topics.len()) > STRIKES_MAX {
            (self.strikes, self.silent_topics) = Default::default();
        }
        let Round { flights, is_alone, .. } = std::mem::take(&mut self.round);
        for flight in flights.into_values().filter(|_| hung_up) {
            let strikes = self.strikes.entry(flight.message).or_default();
            strikes.losses += 1;
            let is_cause = is_alone && now < flight.at + HANGUP_WITHIN;
            strikes.hangups = if is_cause { strikes.hangups + 1 } else { 0 };
            if strikes.hangups >= HANGUPS_MAX {
                let detail = format!("{}: it closes the connection each time", flight.topic);
                out.push(Command::Warn(Reason::with_detail(ReasonWord::PublishRefused, &detail)));
                self.strikes.remove(&flight.message);
                self.streams.settle(flight.place, SendResult::Code(UNSPECIFIED));
            }
        }
        self.streams.end();
    }
}

fn refusal(topic: &str, code: u8) -> Reason {
    match code {
        TOO_LARGE => Reason::with_detail(ReasonWord::PacketTooLarge, topic),
        _ => Reason::with_detail(
            ReasonWord::PublishRefused,
            &format!("{topic}: reason code 0x{code:02X}"),
        ),
    }
}
