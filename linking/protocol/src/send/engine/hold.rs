//! What a link still tries while everything fails.
//!
//! A remote that takes nothing looks like a run of publishers that it does not take. So a held link
//! skips the messages of publishers that it has not tried, and samples them at a bounded rate. Any
//! success ends the hold, and returns the skipped messages to the line.

use std::time::{Duration, Instant};

use super::{Engine, Turn, WAITS_MAX};
use crate::reason::{Reason, ReasonWord};
use crate::send::backoff::{Backoff, Failure};
use crate::send::wait::Wait;
use crate::send::{Admission, Changes, Hashes};

/// After this many different failures without any success, the link holds its backlog.
const HOLD_AFTER: u32 = 8;
/// The longest pause of a link that holds its backlog, unless the failure needs an operator.
const HOLD_PAUSE_MAX: Duration = Duration::from_secs(1);
/// This many samples are taken within [`HOLD_PAUSE_MAX`] each, even if the failure needs an operator.
const QUICK_SAMPLES: u32 = 200;
/// Each wait that has outlasted a success allows this many new ones before the next hold. A run of
/// failing publishers is then passed after a few successes, however long it is.
const SPARE_PER_WAIT: u32 = 3;

/// Failures since the last success.
#[derive(Debug)]
pub(super) struct Trouble {
    pub(super) since: Instant,
    pub(super) reason: Reason,
    pub(super) failure: Failure,
    /// Counts new waits and failures of connections, but not the retries of a wait.
    count: u32,
    /// The new waits among these, and how many of them do not count towards the hold.
    waits: u32,
    spare: u32,
    /// Whether the last failure was of a message, and not of a connection.
    is_of_message: bool,
    samples: u32,
    /// Whether the last sample in place of a new attempt was a random one.
    was_random: bool,
    /// While the backlog is held: the times of the next new attempt and of the next retry.
    new_at: Instant,
    pub(super) retry_at: Instant,
    /// The time of the next attempt for the publisher of a newly skipped message. It is timed apart,
    /// so that an old backlog does not delay a new message.
    latest_at: Instant,
}

impl Trouble {
    pub(super) fn holds_retries(&self) -> bool {
        self.count >= HOLD_AFTER
    }

    pub(super) fn holds_backlog(&self) -> bool {
        let is_busy = self.failure.asked.is_some() || self.reason.word == ReasonWord::QuotaExceeded;
        let spare = if is_busy { 0 } else { self.spare.min(self.waits) };
        self.count - spare >= HOLD_AFTER
    }

    pub(super) fn next_attempt(&self, now: Instant, random: u64) -> Instant {
        self.after(now, self.failure, random)
    }

    fn after(&self, now: Instant, failure: Failure, random: u64) -> Instant {
        let failures = self.count.saturating_add(self.samples).saturating_sub(HOLD_AFTER);
        now + Backoff { since: self.since, failures }.pause(now, failure, HOLD_PAUSE_MAX, random)
    }

    fn next_sample(&mut self, now: Instant, random: u64) -> Instant {
        self.samples = self.samples.saturating_add(1);
        let is_lasting = self.failure.is_lasting && self.samples > QUICK_SAMPLES;
        self.after(now, Failure { is_lasting, ..self.failure }, random)
    }

    /// Makes no new attempt before `at`, as the remote has asked.
    pub(super) fn pause_until(&mut self, at: Instant) {
        (self.new_at, self.latest_at) = (self.new_at.max(at), self.latest_at.max(at));
    }

    pub(super) fn end_pauses(&mut self, now: Instant) {
        (self.new_at, self.retry_at, self.latest_at) = (now, now, now);
    }
}

impl Engine {
    /// Counts a failure of a connection, or one that `is_of_message`.
    pub(super) fn note_trouble(
        &mut self,
        now: Instant,
        (failure, reason): (Failure, Reason),
        is_of_message: bool,
    ) {
        let counts = !(failure.is_refusal && self.is_selective(now));
        let trouble = self.trouble.get_or_insert_with(|| Trouble {
            since: now,
            reason: reason.clone(),
            failure,
            count: 0,
            waits: 0,
            spare: SPARE_PER_WAIT * self.waits.by_key.len() as u32,
            is_of_message,
            samples: 0,
            was_random: true,
            new_at: now,
            retry_at: now,
            latest_at: now,
        });
        (trouble.reason, trouble.failure, trouble.is_of_message) = (reason, failure, is_of_message);
        trouble.count = trouble.count.saturating_add(counts.into());
        trouble.waits = trouble.waits.saturating_add((counts && is_of_message).into());
        trouble.latest_at = trouble.latest_at.max(now + failure.asked_pause());
        if trouble.holds_backlog() {
            trouble.new_at = trouble.next_attempt(now, (self.entropy)());
        }
    }

    /// Whether the turn may send a message that no wait has released.
    pub(super) fn may_attempt(&mut self, turn: &mut Turn) -> bool {
        let probe = self.probe(turn.connection);
        let holds = |it: &&mut Trouble| it.holds_backlog() && !turn.has_attempt;
        let Some(trouble) = self.trouble.as_mut().filter(holds) else { return true };
        if turn.now < trouble.new_at {
            turn.retry_at = Some(trouble.new_at);
            return false;
        }
        trouble.new_at = trouble.next_attempt(turn.now, (self.entropy)());
        (turn.has_attempt, turn.is_strict, turn.left) = (true, true, turn.left.min(probe));
        true
    }

    /// Skips a message that may not be tried yet. If it is connections that fail, and not messages,
    /// later ones would fare no better, so the line stops.
    pub(super) fn hold(
        &mut self,
        turn: &mut Turn,
        (lane, seq): (u64, u64),
        hashes: impl Fn() -> Hashes,
    ) -> Admission {
        if let Some(trouble) = self.trouble.as_ref()
            && (trouble.is_of_message || self.waits.untried() > 0)
            && self.waits.by_key.len() < WAITS_MAX
            && let key = self.key_for(lane, || hashes().target)
            && !self.waits.by_key.contains_key(&key)
        {
            self.waits.add_untried(key, Wait::new(turn.now, seq, trouble.reason.clone()));
            let admission = self.park(turn, key, seq, None);
            self.waits.review(turn.now, key);
            return admission;
        }
        self.connections[turn.connection].holds += 1;
        Admission::Stop
    }

    /// When [`Self::sample`] has something to do.
    pub(super) fn next_sample(&self) -> Option<Instant> {
        let trouble = self.trouble.as_ref().filter(|_| self.waits.untried() > 0)?;
        let latest_at = self.waits.latest.map(|_| trouble.latest_at);
        Some(latest_at.map_or(trouble.new_at, |at| at.min(trouble.new_at)))
    }

    /// Releases the first message of an untried wait, if one is due. A publisher that has written
    /// lately is the most likely to be healthy, and random choices find those in between.
    pub(super) fn sample(&mut self, now: Instant, out: &mut Changes) {
        let untried = self.waits.untried();
        let Some(trouble) = self.trouble.as_mut().filter(|_| untried > 0) else { return };
        let key = if let Some(key) = self.waits.latest.filter(|_| now >= trouble.latest_at) {
            trouble.latest_at = trouble.next_sample(now, (self.entropy)());
            Some(key)
        } else if now >= trouble.new_at {
            trouble.new_at = trouble.next_sample(now, (self.entropy)());
            trouble.was_random = !trouble.was_random;
            let back = if trouble.was_random { (self.entropy)() % untried as u64 } else { 0 };
            self.waits.untried_from_end(back as usize)
        } else {
            None
        };
        if let Some(key) = key {
            self.waits.mark_tried(key);
            self.waits.by_key.entry(key).and_modify(|it| it.start_round(out));
        }
    }
}
