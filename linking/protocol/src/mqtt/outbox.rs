//! Messages on their way to the remote. They stay in the buffers of their nodes until they are done.
//!
//! A message that the remote will never take must not hold up the others for ever. MQTT 3.1.1 can only
//! refuse by hanging up, so a message that was under way at two losses goes alone from then on.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use super::subscriptions::FIRST_ID;
use super::{Command, Remote, SendResult};
use crate::forward::window::Window;
use crate::message::{MessageRecord, Qos};
use crate::reason::{Reason, ReasonWord};

/// Batches at a time; each node offers one. Further ones are returned unsent.
const BATCHES_MAX: usize = 256;
/// After this long, the rest of a batch goes back to its node, and the other nodes have their turn.
const TIME_SLICE: Duration = Duration::from_secs(2);
/// Messages under way to a remote that names no limit, unless `max_inflight` is set.
const UNTOLD_WINDOW: u16 = 32;
const LOSSES_UNTIL_ALONE: u32 = 2;
/// A message is given up when the remote has hung up on it alone this often.
pub(super) const HANGUPS_MAX: u32 = 3;
/// A connection that lasts longer after a message was not closed because of it.
const HANGUP_WITHIN: Duration = Duration::from_secs(2);
/// A message is given up when it was refused this often with a code that may pass.
pub(super) const REFUSALS_MAX: u32 = 20;
/// Messages whose failures are remembered; beyond that, all start afresh.
const STRIKES_MAX: usize = 16_384;
const UNSPECIFIED: u8 = 0x80;
const QUOTA_EXCEEDED: u8 = 0x97;
const TOO_LARGE: u8 = 0x95;

struct Batch {
    unsent: std::vec::IntoIter<MessageRecord>,
    fates: Vec<SendResult>,
    open: usize,
    began: Option<Instant>,
}

struct Flight {
    batch: u64,
    place: usize,
    message: [u8; 16],
    topic: std::sync::Arc<str>,
    retain: bool,
    at: Instant,
}

#[derive(Default)]
struct Strikes {
    losses: u32,
    hangups: u32,
    refusals: u32,
}

pub(super) struct Outbox {
    max_inflight: Option<u16>,
    keeps_retain: bool,
    window: Window,
    batches: BTreeMap<u64, Batch>,
    flights: HashMap<NonZeroU16, Flight>,
    /// The one message under way is a suspect.
    is_alone: bool,
    strikes: HashMap<[u8; 16], Strikes>,
    last_id: u16,
    progress_at: Option<Instant>,
}

impl Outbox {
    pub(super) fn new(max_inflight: Option<u16>, keeps_retain: bool) -> Self {
        Self {
            max_inflight: max_inflight.map(|set| set.min(FIRST_ID / 2)),
            keeps_retain,
            window: Window::new(None, None),
            batches: BTreeMap::new(),
            flights: HashMap::new(),
            is_alone: false,
            strikes: HashMap::new(),
            last_id: 0,
            progress_at: None,
        }
    }

    pub(super) fn connected(&mut self, remote: &Remote) {
        let theirs = remote.receive_maximum.or(self.max_inflight).unwrap_or(UNTOLD_WINDOW);
        self.window = Window::new(self.max_inflight, Some(theirs));
    }

    /// Since when the remote owes an answer.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.progress_at.filter(|_| !self.flights.is_empty())
    }

    pub(super) fn offer(
        &mut self,
        batch: u64,
        records: Vec<MessageRecord>,
        is_up: bool,
        out: &mut Vec<Command>,
    ) {
        let fates = vec![SendResult::Unsent; records.len()];
        if !is_up || self.batches.len() >= BATCHES_MAX {
            return out.push(Command::Return { batch, fates });
        }
        self.batches
            .insert(batch, Batch { unsent: records.into_iter(), fates, open: 0, began: None });
    }

    /// Sends what the window allows and returns finished batches. `is_calm`: the connection has proved
    /// to work, and no other request could be what ends it.
    pub(super) fn pump(
        &mut self,
        now: Instant,
        remote: &Remote,
        is_calm: bool,
        out: &mut Vec<Command>,
    ) {
        while self.send_next(now, remote, is_calm, out).is_some() {}
        let done = self.batches.extract_if(.., |_, batch| batch.open == 0 && !batch.has_more(now));
        out.extend(done.map(|(batch, Batch { fates, .. })| Command::Return { batch, fates }));
    }

    fn send_next(
        &mut self,
        now: Instant,
        remote: &Remote,
        is_calm: bool,
        out: &mut Vec<Command>,
    ) -> Option<()> {
        let (number, batch) = self.batches.iter_mut().find(|(_, batch)| batch.has_more(now))?;
        let strikes = self.strikes.get(&batch.unsent.as_slice().first()?.id);
        let is_suspect =
            strikes.is_some_and(|it| it.losses >= LOSSES_UNTIL_ALONE || it.refusals > 0);
        let room = if is_suspect || self.is_alone { 1 } else { self.window.size() };
        if self.flights.len() >= room || (is_suspect && !is_calm) {
            return None;
        }
        let place = batch.fates.len() - batch.unsent.len();
        let (mut record, fate) = (batch.unsent.next()?, batch.fates.get_mut(place)?);
        batch.began.get_or_insert(now);
        record.retain &= self.keeps_retain && remote.retain_available;
        if !remote.has_room_for(&record) {
            *fate = SendResult::Code(TOO_LARGE);
            out.push(Command::Warn(refusal(&record.topic, TOO_LARGE)));
        } else if record.qos == Qos::AtMostOnce || remote.maximum_qos == 0 {
            *fate = SendResult::Code(0);
            out.push(Command::Publish { id: None, record: record.into() });
        } else {
            let mut ids =
                (self.last_id + 1..FIRST_ID).chain(1..FIRST_ID).filter_map(NonZeroU16::new);
            let id = ids
                .find(|id| !self.flights.contains_key(id))
                .expect("the window is smaller than the range of ids");
            if self.flights.is_empty() {
                self.progress_at = Some(now);
            }
            (*fate, self.last_id, self.is_alone) = (SendResult::Unconfirmed, id.get(), is_suspect);
            batch.open += 1;
            self.flights.insert(
                id,
                Flight {
                    batch: *number,
                    place,
                    message: record.id,
                    topic: record.topic.clone(),
                    retain: record.retain,
                    at: now,
                },
            );
            out.push(Command::Publish { id: Some(id), record: record.into() });
        }
        Some(())
    }

    /// Returns why to start over on a new connection, which may lead to a healthier node of the remote.
    pub(super) fn acknowledged(
        &mut self,
        now: Instant,
        id: NonZeroU16,
        code: u8,
        out: &mut Vec<Command>,
    ) -> Option<Reason> {
        let was_full = self.flights.len() >= self.window.size();
        let flight = self.flights.remove(&id)?;
        self.progress_at = Some(now);
        self.window.answered(1, now.saturating_duration_since(flight.at), was_full);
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

        self.settle(&flight, code);
        None
    }

    fn settle(&mut self, flight: &Flight, code: u8) {
        self.strikes.remove(&flight.message);
        if let Some(batch) = self.batches.get_mut(&flight.batch)
            && let Some(fate) = batch.fates.get_mut(flight.place)
        {
            *fate = SendResult::Code(code);
            batch.open -= 1;
        }
    }

    /// Returns all batches.
    pub(super) fn lost(&mut self, now: Instant, word: ReasonWord, out: &mut Vec<Command>) {
        use ReasonWord as W;
        let hung_up = matches!(
            word,
            W::ConnectionLost
                | W::SessionEnded
                | W::AclDenied
                | W::PacketTooLarge
                | W::RemoteProtocolError
        );
        if self.strikes.len() > STRIKES_MAX {
            self.strikes.clear();
        }
        for flight in std::mem::take(&mut self.flights).into_values().filter(|_| hung_up) {
            let strikes = self.strikes.entry(flight.message).or_default();
            strikes.losses += 1;
            let is_cause = self.is_alone && now < flight.at + HANGUP_WITHIN;
            strikes.hangups = if is_cause { strikes.hangups + 1 } else { 0 };
            if strikes.hangups >= HANGUPS_MAX {
                let detail = format!("{}: it closes the connection each time", flight.topic);
                out.push(Command::Warn(Reason::with_detail(W::PublishRefused, &detail)));
                self.settle(&flight, UNSPECIFIED);
            }
        }
        let all = std::mem::take(&mut self.batches).into_iter();
        out.extend(all.map(|(batch, Batch { fates, .. })| Command::Return { batch, fates }));
    }
}

impl Batch {
    fn has_more(&self, now: Instant) -> bool {
        self.unsent.len() > 0 && self.began.is_none_or(|began| now < began + TIME_SLICE)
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
