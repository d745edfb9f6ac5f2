//! The state of the send engine, and its decision which messages a connection may send.

mod answers;
mod hold;

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use self::hold::Trouble;
use super::backoff::Backoff;
use super::wait::{Key, REFUSED_MAX, Wait, Waits};
use super::{Admission, Candidate, Changes, Discard, Hashes, Protocol, Stuck, WHOLE_PUBLISHER_FOR};
use crate::Entropy;
use crate::reason::Reason;

/// Maximum number of waits. At this limit, a further failure pauses its whole connection.
const WAITS_MAX: usize = 100_000;
/// A success older than this says nothing about the remote's present settings.
const SUCCESS_COUNTS_FOR: Duration = Duration::from_secs(60);
/// Replaces [`REFUSED_MAX`] while the last success counts, because a wrong setting is then less likely.
const REFUSED_AFTER_SUCCESS_MAX: usize = 1_024;
/// Replaces [`REFUSED_MAX`] while other publishers are skipped, so that each sample costs little.
const REFUSED_WHILE_SKIPPING_MAX: usize = 2;
/// Maximum number of messages parked in one turn, so that the buffer is not locked for long.
const PARKED_PER_TURN: usize = 4_096;

/// The send engine of one link on one node.
#[derive(derive_more::Debug)]
pub struct Engine {
    protocol: Protocol,
    #[debug(skip)]
    entropy: Entropy,
    connections: Vec<Connection>,
    waits: Waits,
    /// The messages that have been sent before, by sequence number.
    attempts: HashMap<u64, Attempts>,
    /// Numbers the sends of all connections.
    sends: u64,
    /// The highest number of a send that the remote has confirmed, and the time of the last success.
    success: Option<(u64, Instant)>,
    /// When a message was last given up, because the remote refused it and accepted others.
    given_up_at: Option<Instant>,
    trouble: Option<Trouble>,
    retries_asked: u64,
}

#[derive(Debug)]
struct Connection {
    flights: VecDeque<Flight>,
    batch: usize,
    /// Present while the remote takes nothing over this connection, with the time of the next try.
    down: Option<(Backoff, Instant)>,
    /// The number of the last send before the last failure. Earlier sends add no pause.
    failed_after: u64,
    /// The highest number of a send on this connection that the remote has confirmed.
    succeeded: u64,
    /// Counts the turns that have ended at a message of a held backlog.
    holds: u64,
}

#[derive(Debug, Clone, Copy)]
struct Flight {
    seq: u64,
    lane: u64,
    number: u64,
    first_at: Instant,
    is_confirmed: bool,
    /// The wait that has released the message.
    wait: Option<Key>,
    /// Whether a refusal drops the message.
    is_last_try: bool,
}

#[derive(Debug, Clone, Copy)]
struct Attempts {
    first_at: Instant,
    has_failed: bool,
    /// The number of the first send that was refused, and of the last send when that became known.
    refused: Option<(u64, u64)>,
}

/// One look into the buffer by one connection.
#[derive(Debug)]
pub struct Turn {
    now: Instant,
    connection: usize,
    /// How many more messages that need an answer may be sent.
    left: usize,
    /// Whether the turn ends with the last of these. Otherwise QoS 0 messages may follow it.
    is_strict: bool,
    taken: usize,
    parked: usize,
    /// Whether this turn has the one new attempt of a link that holds its backlog.
    has_attempt: bool,
    retry_at: Option<Instant>,
}

impl Engine {
    /// `entropy` supplies the jitter of pauses.
    pub fn new(protocol: Protocol, connections: usize, entropy: Entropy) -> Self {
        let mut engine = Self {
            protocol,
            entropy,
            connections: Vec::new(),
            waits: Waits::default(),
            attempts: HashMap::new(),
            sends: 0,
            success: None,
            given_up_at: None,
            trouble: None,
            retries_asked: 0,
        };
        engine.grow(connections);
        engine
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Adds connections. Lanes may change their connection only while [`Self::is_idle`].
    pub fn grow(&mut self, connections: usize) {
        let batch = self.protocol.batch_max().unwrap_or(usize::MAX);
        let new = || Connection {
            flights: VecDeque::new(),
            batch,
            down: None,
            failed_after: 0,
            succeeded: 0,
            holds: 0,
        };
        self.connections.resize_with(connections.max(self.connections.len()).max(1), new);
    }

    /// Whether no message is in flight.
    pub fn is_idle(&self) -> bool {
        self.connections.iter().all(|it| it.flights.is_empty())
    }

    /// Whether the remote takes nothing over this connection.
    pub fn is_down(&self, connection: usize) -> bool {
        self.connections.get(connection).is_some_and(|it| it.down.is_some())
    }

    /// The most messages that the next batch of a connection may have.
    pub fn batch(&self, connection: usize) -> usize {
        self.connections.get(connection).map_or(0, |it| it.batch)
    }

    /// Since when and why everything has failed, if it has.
    pub fn trouble(&self) -> Option<(Instant, &Reason)> {
        self.trouble.as_ref().map(|it| (it.since, &it.reason))
    }

    pub fn stuck(&self) -> impl Iterator<Item = Stuck> {
        self.waits.by_key.iter().filter_map(|(key, wait)| wait.stuck(*key))
    }

    /// Starts the retries that are due. Call it before each turn. `hashes` reads a buffered message.
    pub fn release(&mut self, now: Instant, hashes: impl Fn(u64) -> Hashes) -> Changes {
        let mut out = Changes::default();
        while let Some((_, key)) = self.next_round().filter(|(at, _)| *at <= now) {
            self.waits.schedule(key, None);
            if self.waits.by_key.get(&key).is_none_or(|it| !it.is_idle()) {
                continue;
            }
            let key = self.narrow(key, |seq| hashes(seq).target, &mut out);
            self.waits.by_key.entry(key).and_modify(|it| it.start_round(&mut out));
            if let Some(trouble) = self.trouble.as_mut().filter(|it| it.holds_retries()) {
                trouble.retry_at = trouble.next_attempt(now, (self.entropy)());
            }
        }
        self.sample(now, &mut out);
        out
    }

    fn next_round(&self) -> Option<(Instant, Key)> {
        let (at, key) = self.waits.next_round()?;
        let held = self.trouble.as_ref().filter(|it| it.holds_retries());
        Some((held.map_or(at, |it| it.retry_at.max(at)), key))
    }

    /// Restricts a long wait of a whole lane to the target of its oldest message. Returns its key.
    fn narrow(&mut self, key: Key, target: impl Fn(u64) -> u64, out: &mut Changes) -> Key {
        let is_long = |it: &&Wait| it.failed_at >= it.backoff.since + WHOLE_PUBLISHER_FOR;
        let wait = self.waits.by_key.get(&key).filter(|it| key.target.is_none() && is_long(it));
        let Some(first) = wait.and_then(|it| it.first()) else { return key };
        let Some(mut wait) = self.waits.remove(key) else { return key };
        // The buffer offers the others again, and those with this target return to the wait.
        let others = [&mut wait.refused, &mut wait.parked].map(|it| it.split_off(&(first + 1)));
        out.requeued.extend(others.into_iter().flatten());
        wait.began_at = first;
        let key = Key { target: Some(target(first)), ..key };
        self.waits.by_key.insert(key, wait);
        key
    }

    /// Begins a turn of a connection that has room for `window` more unanswered messages.
    pub fn begin(&self, now: Instant, connection: usize, window: usize) -> Turn {
        let (mut left, mut is_strict, mut retry_at) = (0, true, None);
        if let Some(state) = self.connections.get(connection) {
            match state.down {
                None => (left, is_strict) = (window.min(state.batch), false),
                Some((_, at)) if now < at => retry_at = Some(at),
                Some(_) if state.flights.is_empty() => left = window.min(self.probe(connection)),
                Some(_) => {}
            }
        }
        Turn { now, connection, left, is_strict, taken: 0, parked: 0, has_attempt: false, retry_at }
    }

    /// The number of messages in an attempt that tests whether the remote works again.
    fn probe(&self, connection: usize) -> usize {
        self.protocol.batch_max().map_or(1, |_| self.batch(connection))
    }

    /// When a connection must take another turn, even if nothing else happens.
    pub fn next_turn(&self, turn: &Turn) -> Option<Instant> {
        let round_at = self.next_round().map(|(at, _)| at);
        [turn.retry_at, round_at, self.next_sample()].into_iter().flatten().min()
    }

    /// Decides about the next message in a connection's line. A message that may be sent is in flight
    /// from now on, and needs an answer.
    pub fn admit(
        &mut self,
        turn: &mut Turn,
        Candidate { seq, lane, is_qos0 }: Candidate,
        hashes: impl Fn() -> Hashes,
    ) -> Admission {
        let is_confirmed = self.protocol.confirms(is_qos0);
        if turn.left == 0 && (is_confirmed || turn.is_strict) {
            return Admission::Stop;
        }
        let (mut wait, mut known) = (None, None);
        if let Some(key) = self.waits.key_in(lane, || known.insert(hashes()).target)
            && let Some(found) = self.waits.by_key.get(&key)
        {
            let is_older = seq < found.began_at && found.first().is_none_or(|first| seq < first);
            // Without an answer, a message cannot show whether refusals go on, so it need not wait.
            let is_free = is_older || !is_confirmed && !found.refused.is_empty();
            if found.released.contains(&seq) {
                if found.is_late_probe(seq, self.connections[turn.connection].holds) {
                    self.waits.close(turn.now, key);
                    return self.park(turn, key, seq, known);
                }
                wait = Some(key);
            } else if !is_free || found.parked.contains(&seq) {
                return self.park(turn, key, seq, known);
            }
        }
        let before =
            (!self.attempts.is_empty()).then(|| self.attempts.get(&seq)).flatten().copied();
        if self.goes_alone(before, wait) {
            if turn.taken > 0 {
                return Admission::Stop;
            }
            (turn.left, turn.is_strict) = (1, true);
        }
        if wait.is_none() && is_confirmed && !self.may_attempt(turn) {
            return self.hold(turn, (lane, seq), || known.unwrap_or_else(&hashes));
        }
        if let Some(wait) = wait.and_then(|key| self.waits.by_key.get_mut(&key)) {
            wait.released.remove(&seq);
            wait.in_flight += 1;
        }
        (turn.taken, turn.left) = (turn.taken + 1, turn.left - usize::from(is_confirmed));
        self.sends += 1;
        let refused = before.and_then(|it| it.refused);
        let flight = Flight {
            seq,
            lane,
            number: self.sends,
            first_at: before.map_or(turn.now, |it| it.first_at),
            is_confirmed,
            wait,
            is_last_try: refused.is_some_and(|it| self.has_succeeded_since(it, turn)),
        };
        self.connections[turn.connection].flights.push_back(flight);
        Admission::Send { has_failed: before.is_some_and(|it| it.has_failed) }
    }

    fn park(&mut self, turn: &mut Turn, key: Key, seq: u64, hashes: Option<Hashes>) -> Admission {
        let refused_max = self.refused_max(turn.now);
        let wait = self.waits.by_key.get_mut(&key).filter(|_| turn.parked < PARKED_PER_TURN);
        let Some(wait) = wait else {
            turn.retry_at = Some(turn.now);
            return Admission::Stop;
        };
        turn.parked += 1;
        if !wait.refused.contains(&seq) && wait.parked.insert(seq) {
            let is_new_topic = hashes.is_some_and(|it| wait.note_topic(it.topic, seq));
            if wait.wants_more(if is_new_topic { usize::MAX } else { refused_max }) {
                self.waits.schedule(key, Some(turn.now));
            }
            self.waits.note_message(key, seq);
        }
        Admission::Park
    }

    /// Whether the remote has lately refused some messages and accepted others. A refusal is then no
    /// sign of a wrong setting.
    fn is_selective(&self, now: Instant) -> bool {
        self.given_up_at.is_some_and(|at| now < at + SUCCESS_COUNTS_FOR)
    }

    /// How many messages of one wait may be refused before it only probes.
    fn refused_max(&self, now: Instant) -> usize {
        match self.success {
            _ if self.is_selective(now) => usize::MAX,
            _ if self.waits.untried() > 0 => REFUSED_WHILE_SKIPPING_MAX,
            Some((_, at)) if now < at + SUCCESS_COUNTS_FOR => REFUSED_AFTER_SUCCESS_MAX,
            _ => REFUSED_MAX,
        }
    }

    /// Whether a message needs a batch of its own, so that an answer is about it and harms no other.
    fn goes_alone(&self, before: Option<Attempts>, wait: Option<Key>) -> bool {
        let was_refused = before.is_some_and(|it| it.refused.is_some());
        match self.protocol {
            Protocol::Mqtt => false,
            Protocol::Kafka { .. } => was_refused,
            Protocol::Http { .. } => {
                was_refused || wait.is_some_and(|key| self.waits.by_key[&key].is_failing)
            }
        }
    }

    /// The key of the wait that a message belongs to, or would begin.
    fn key_for(&self, lane: u64, target: impl Fn() -> u64) -> Key {
        let key = self.waits.key_in(lane, &target);
        key.unwrap_or_else(|| Key { lane, target: (self.protocol != Protocol::Mqtt).then(target) })
    }

    /// Whether the remote has accepted a message that it must have read after a refused one: a later
    /// one of that connection, or one that was sent when the refusal was known.
    fn has_succeeded_since(&self, (refused, known): (u64, u64), turn: &Turn) -> bool {
        self.success.is_some_and(|(number, at)| {
            turn.now < at + SUCCESS_COUNTS_FOR
                && (number > known || self.connections[turn.connection].succeeded > refused)
        })
    }

    /// Counts the calls of [`Self::retry_now`], for protocols that have pauses of their own.
    pub fn retries_asked(&self) -> u64 {
        self.retries_asked
    }

    /// Ends all pauses, because an operator has asked for a retry.
    pub fn retry_now(&mut self, now: Instant) {
        self.retries_asked += 1;
        self.connections.iter_mut().for_each(|it| it.down = None);
        if let Some(trouble) = &mut self.trouble {
            trouble.end_pauses(now);
        }
        let keys: Vec<_> = self.waits.by_key.keys().copied().collect();
        keys.into_iter().for_each(|key| self.waits.schedule(key, Some(now)));
    }

    /// Returns the chosen messages of a [`Stuck`] entry, except for those in flight. Remove
    /// them from the buffer, and then call [`Self::forget`].
    pub fn discard(&mut self, now: Instant, id: u64, which: Discard) -> Vec<u64> {
        let Some((key, wait)) = self.waits.by_key.iter_mut().find(|(key, _)| key.id() == id) else {
            return Vec::new();
        };
        wait.close();
        let seen = wait.refused.union(&wait.parked).take_while(|seq| **seq <= which.through);
        let chosen: Vec<_> = seen.take(which.limit).copied().collect();
        for seq in &chosen {
            wait.refused.remove(seq);
            wait.parked.remove(seq);
        }
        let key = *key;
        self.waits.schedule(key, Some(now));
        chosen
    }

    /// Forgets the messages that have left the buffer without an answer, by overflow or expiry. Call it
    /// every second. `queued` is the number of messages in the buffer.
    pub fn forget(&mut self, now: Instant, queued: usize, is_queued: impl Fn(u64) -> bool) {
        self.attempts.retain(|seq, _| is_queued(*seq));
        let keys: Vec<_> = self.waits.by_key.keys().copied().collect();
        for wait in self.waits.by_key.values_mut() {
            wait.refused.retain(|seq| is_queued(*seq));
            wait.released.retain(|seq| is_queued(*seq));
            // Messages mostly leave at the front, so look at all only if many must be gone.
            while wait.parked.first().is_some_and(|seq| !is_queued(*seq)) {
                wait.parked.pop_first();
            }
            if wait.parked.len() > queued {
                wait.parked.retain(|seq| is_queued(*seq));
            }
        }
        keys.into_iter().for_each(|key| self.waits.review(now, key));
        if queued == 0 {
            self.trouble = None;
            self.connections.iter_mut().for_each(|it| it.down = None);
        }
    }
}
