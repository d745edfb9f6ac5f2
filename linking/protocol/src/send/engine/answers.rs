//! What the send engine does with the answers of the remote.

use std::time::{Duration, Instant};

use super::{Attempts, Engine, Flight, WAITS_MAX};
use crate::reason::Reason;
use crate::send::backoff::{Backoff, Failure};
use crate::send::wait::{Key, REFUSED_MAX, Wait};
use crate::send::{Answer, Changes, Fate, Hashes, Protocol};

/// Each wait lengthens the pause of all by this much, which limits their retries to 50 a second.
const PAUSE_PER_WAIT: Duration = Duration::from_millis(20);
/// If everything has failed for this long, the next success retries all waiting messages at once.
const OUTAGE_FROM: Duration = Duration::from_secs(1);

/// The handling of the answers that a connection got together.
struct Step<'a> {
    now: Instant,
    connection: usize,
    hashes: &'a dyn Fn(u64) -> Hashes,
    /// Whether any of the answers is a success that the remote has confirmed.
    has_success: bool,
    suspects: usize,
    out: Changes,
}

impl Engine {
    /// Handles the answers for messages in flight on a connection, and ignores all others. `hashes`
    /// reads a buffered message.
    pub fn answered(
        &mut self,
        now: Instant,
        connection: usize,
        answers: Vec<(u64, Answer)>,
        hashes: impl Fn(u64) -> Hashes,
    ) -> Changes {
        let finished = Vec::with_capacity(answers.len());
        let out = Changes { finished, ..Changes::default() };
        let mut step =
            Step { now, connection, hashes: &hashes, has_success: false, suspects: 0, out };
        for (seq, answer) in answers {
            if let Some(flight) = self.land(connection, seq, &answer) {
                self.answer(&mut step, flight, answer);
            }
        }
        if let (Some(state), Some(most)) =
            (self.connections.get_mut(connection), self.protocol.batch_max())
        {
            // Halving finds a bad message, a receiver's size limit and the rate of a slow line.
            state.batch = match (step.suspects, step.has_success) {
                (0, true) => most.min(state.batch + state.batch / 4 + 1),
                (0, false) => state.batch,
                (suspects, _) => suspects.div_ceil(2),
            };
        }
        if step.has_success {
            self.recover(&mut step);
        }
        step.out
    }

    fn land(&mut self, connection: usize, seq: u64, answer: &Answer) -> Option<Flight> {
        let flights = &mut self.connections.get_mut(connection)?.flights;
        let flight = match (flights.pop_front_if(|it| it.seq == seq), answer) {
            (Some(flight), _) => flight,
            // These two are answered at once, and the remote's answers come roughly in order.
            (None, Answer::Written | Answer::Expired) => {
                flights.remove(flights.iter().rposition(|it| it.seq == seq)?)?
            }
            (None, _) => flights.remove(flights.iter().position(|it| it.seq == seq)?)?,
        };
        if let Some(wait) = flight.wait.and_then(|key| self.waits.by_key.get_mut(&key)) {
            wait.in_flight = wait.in_flight.saturating_sub(1);
        }
        Some(flight)
    }

    fn answer(&mut self, step: &mut Step<'_>, flight: Flight, answer: Answer) {
        let failure = |reason: &Reason, asked| Failure::of(reason.word, asked);
        match answer {
            Answer::Delivered => self.finish(step, flight, Fate::Delivered),
            Answer::Written => self.finish(step, flight, Fate::Written),
            Answer::Expired => self.finish(step, flight, Fate::Expired),
            Answer::Dropped(reason) => self.finish(step, flight, Fate::GivenUp(reason)),
            Answer::Refused(reason) if flight.is_last_try => {
                self.given_up_at = self.success.map(|(_, at)| at);
                self.finish(step, flight, Fate::GivenUp(reason))
            }
            Answer::Unsent => self.put_back(step, flight),
            Answer::Unanswered => {
                self.note_attempt(step, flight);
                self.put_back(step, flight);
            }
            Answer::Suspect(reason) => {
                step.suspects += 1;
                self.note_attempt(step, flight);
                reason.into_iter().for_each(|it| self.pause(step, flight, failure(&it, None), it));
                self.put_back(step, flight);
            }
            Answer::Down(reason, asked) => {
                self.note_attempt(step, flight).has_failed |= self.protocol == Protocol::Mqtt;
                self.pause(step, flight, failure(&reason, asked), reason);
                self.put_back(step, flight);
            }
            Answer::Unavailable(reason, asked) => {
                self.note_attempt(step, flight).has_failed = true;
                let failure = failure(&reason, asked);
                if let Some(wait) = self.wait_for_retry(step, flight, failure, reason) {
                    wait.parked.insert(flight.seq);
                    wait.close();
                }
            }
            Answer::Refused(reason) => self.refused(step, flight, reason),
        }
    }

    fn note_attempt(&mut self, step: &mut Step<'_>, flight: Flight) -> &mut Attempts {
        step.out.retried += 1;
        let first = Attempts { first_at: flight.first_at, has_failed: false, refused: None };
        self.attempts.entry(flight.seq).or_insert(first)
    }

    fn finish(&mut self, step: &mut Step<'_>, flight: Flight, fate: Fate) {
        if !self.attempts.is_empty() {
            self.attempts.remove(&flight.seq);
        }
        let is_success = fate == Fate::Delivered && flight.is_confirmed;
        if is_success {
            let connection = &mut self.connections[step.connection];
            connection.succeeded = connection.succeeded.max(flight.number);
            connection.down.take_if(|_| flight.number > connection.failed_after);
            let number = self.success.map_or(0, |(number, _)| number).max(flight.number);
            (self.success, step.has_success) = (Some((number, step.now)), true);
            step.out.latencies.push(step.now.saturating_duration_since(flight.first_at));
        }
        if let Some(key) = flight.wait
            && let Some(wait) = self.waits.by_key.get_mut(&key)
        {
            wait.is_failing &= !is_success;
            let ends_pause = is_success && flight.number > wait.failed_after;
            match fate {
                _ if flight.number <= wait.failed_after && wait.refused.is_empty() => {}
                // The older refused messages still wait for a success, so the search for one goes on.
                Fate::GivenUp(_) if wait.is_probe(flight.seq) => wait.release(2, &mut step.out),
                Fate::GivenUp(_) => wait.reopen(2, &mut step.out),
                // The oldest message has left without an answer, so the round has not asked yet.
                _ if !is_success && !wait.refused.is_empty() && !wait.is_probe(flight.seq) => {
                    wait.start_round(&mut step.out);
                }
                _ => wait.release(1 + usize::from(is_success), &mut step.out),
            }
            if ends_pause {
                self.waits.schedule(key, None);
            }
            self.waits.review(step.now, key);
        }
        step.out.finished.push((flight.seq, fate));
    }

    /// Returns a message to the buffer's line, or to the wait that it belongs to.
    fn put_back(&mut self, step: &mut Step<'_>, flight: Flight) {
        let key = self.waits.key_in(flight.lane, || (step.hashes)(flight.seq).target);
        let Some((key, wait)) = key.and_then(|key| Some((key, self.waits.by_key.get_mut(&key)?)))
        else {
            return step.out.requeued.push(flight.seq);
        };
        wait.parked.insert(flight.seq);
        wait.close();
        step.out.parked.push(flight.seq);
        self.waits.review(step.now, key);
    }

    /// Pauses a connection over which the remote takes nothing.
    fn pause(&mut self, step: &Step<'_>, flight: Flight, failure: Failure, reason: Reason) {
        let connection = &mut self.connections[step.connection];
        if flight.number <= connection.failed_after {
            return;
        }
        let mut backoff = connection.down.map_or(Backoff::new(step.now), |(backoff, _)| backoff);
        let at = backoff.failed(step.now, failure, (self.entropy)());
        (connection.down, connection.failed_after) = (Some((backoff, at)), self.sends);
        self.note_trouble(step.now, (failure, reason), false);
    }

    /// Records a failure in the message's wait, which it begins if necessary, and schedules the next
    /// round. The caller adds the message. Without room for a wait, it returns to the line instead.
    fn wait_for_retry(
        &mut self,
        step: &mut Step<'_>,
        flight: Flight,
        failure: Failure,
        reason: Reason,
    ) -> Option<&mut Wait> {
        let key = self.key_of(step, flight);
        self.waits.mark_tried(key);
        let count = self.waits.by_key.len() - self.waits.untried();
        match (self.waits.by_key.get(&key), &mut self.trouble) {
            (None, _) if self.waits.by_key.len() >= WAITS_MAX => {
                self.pause(step, flight, failure, reason);
                step.out.requeued.push(flight.seq);
                return None;
            }
            (Some(_), Some(trouble)) => {
                (trouble.reason, trouble.failure) = (reason.clone(), failure);
                trouble.pause_until(step.now + failure.asked_pause());
            }
            // The same answer again says nothing new. Another one may be the only sign of an outage.
            (Some(wait), None) if wait.reason == reason => {}
            _ => self.note_trouble(step.now, (failure, reason.clone()), true),
        }
        let connection = &mut self.connections[step.connection];
        connection.down.take_if(|_| flight.number > connection.failed_after);
        let new = || Wait::new(step.now, flight.seq, reason.clone());
        let wait = self.waits.by_key.entry(key).or_insert_with(new);
        if !std::mem::replace(&mut wait.is_failing, true) {
            wait.backoff = Backoff::new(step.now);
        }
        wait.reason = reason;
        if wait.parked.first().into_iter().chain(wait.refused.first()).all(|it| flight.seq < *it) {
            wait.began_at = flight.seq;
        }
        if flight.number > wait.failed_after {
            (wait.failed_after, wait.failed_at) = (self.sends, step.now);
            let at = wait.backoff.failed(step.now, failure, (self.entropy)());
            self.waits.schedule(key, Some(at.max(step.now + PAUSE_PER_WAIT * count as u32)));
        } else {
            self.waits.schedule_unless_due(key, step.now + PAUSE_PER_WAIT);
        }
        step.out.parked.push(flight.seq);
        self.waits.by_key.get_mut(&key)
    }

    fn key_of(&self, step: &Step<'_>, flight: Flight) -> Key {
        self.key_for(flight.lane, || (step.hashes)(flight.seq).target)
    }

    fn refused(&mut self, step: &mut Step<'_>, flight: Flight, reason: Reason) {
        let (sends, holds) = (self.sends, self.connections[step.connection].holds);
        let attempts = self.note_attempt(step, flight);
        let is_repeated = attempts.refused.is_some();
        attempts.refused.get_or_insert((flight.number, sends));
        attempts.has_failed = true;
        let (key, refused_max) = (self.key_of(step, flight), self.refused_max(step.now));
        let failure = Failure { is_lasting: true, is_refusal: true, asked: None };
        if let Some(wait) = self.wait_for_retry(step, flight, failure, reason) {
            wait.holds_at_refusal = holds;
            if key.target.is_some() {
                wait.tried_topic((step.hashes)(flight.seq).topic);
            }
            wait.refuse(flight.seq, (is_repeated, refused_max), &mut step.out);
            // Each success lets only this many be given up. Try the newest message soon, or a refused
            // backlog would shrink more slowly than its publisher adds to it.
            if !is_repeated && wait.refused.len() >= REFUSED_MAX && wait.wants_probe() {
                self.waits.schedule(key, Some(step.now + PAUSE_PER_WAIT));
            }
            self.waits.refusing.insert(key);
        }
    }

    /// After a success, retries the refused messages. If it ends an outage, retries everything.
    fn recover(&mut self, step: &mut Step<'_>) {
        let ended = self.trouble.take();
        step.out.wakes |= ended.is_some();
        let refusing = std::mem::take(&mut self.waits.refusing);
        if let Some(ended) = ended {
            self.waits.requeue_untried(&mut step.out);
            let is_long = step.now >= ended.since + OUTAGE_FROM;
            if is_long || ended.holds_retries() && ended.since < step.now {
                self.connections.iter_mut().for_each(|it| it.down = None);
                // A short run of failures among many older waits says nothing about those.
                let is_outage = is_long || ended.holds_backlog();
                let waits = self.waits.by_key.values_mut();
                for wait in waits.filter(|it| is_outage || it.backoff.since >= ended.since) {
                    wait.reopen(usize::MAX, &mut step.out);
                }
            }
        }
        for key in refusing {
            if let Some(wait) = self.waits.by_key.get_mut(&key).filter(|it| !it.refused.is_empty())
            {
                wait.reopen(2, &mut step.out);
            }
        }
    }
}
