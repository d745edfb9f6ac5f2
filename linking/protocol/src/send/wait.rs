//! The messages that wait behind a failed one, for each publisher or each of its targets.
//!
//! A wait works in rounds. A round sends the oldest message. If that succeeds, each success releases
//! two more, until none is parked. If it is refused, a few later messages are tried directly after it,
//! so that they overtake it only if the remote is repaired in that very moment. These are its probes.
//!
//! An untried wait has not failed. It keeps the messages that a held link has skipped, and has no rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::backoff::Backoff;
use super::{Changes, Stuck};
use crate::reason::Reason;

/// Later messages are tried in order until this many are refused. From then on each round tries only
/// one, so that a wrong setting does not make the link send its whole backlog.
pub(super) const REFUSED_MAX: usize = 32;
/// Maximum number of topics of one wait that each get a probe of their own.
const TOPICS_MAX: usize = 32;

/// Which messages wait together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) lane: u64,
    /// The hash of a topic, a URL or a partition key; `None` for the whole lane.
    pub(super) target: Option<u64>,
}

impl Key {
    pub(super) fn id(self) -> u64 {
        self.lane ^ self.target.unwrap_or(0).rotate_left(1)
    }
}

#[derive(Debug)]
pub(super) struct Wait {
    /// The message whose failure began the wait.
    pub(super) began_at: u64,
    /// Refused messages. They are sent again once the remote has accepted another.
    pub(super) refused: BTreeSet<u64>,
    pub(super) parked: BTreeSet<u64>,
    /// Messages that are back in the buffer's line, and may be sent.
    pub(super) released: BTreeSet<u64>,
    pub(super) in_flight: usize,
    pub(super) backoff: Backoff,
    /// The number of the engine's last send at the last failure. Earlier sends add no pause.
    pub(super) failed_after: u64,
    pub(super) failed_at: Instant,
    /// Whether no message of this wait has succeeded since its last failure.
    pub(super) is_failing: bool,
    pub(super) reason: Reason,
    /// The connection's count of holds at the last refusal.
    pub(super) holds_at_refusal: u64,
    /// The topics of this wait's messages. One that was not tried yet has its oldest message, which
    /// makes the best probe, because a receiver often refuses whole topics.
    topics: BTreeMap<u64, Option<u64>>,
    round_at: Option<Instant>,
    /// The position in [`Waits::untried`].
    untried: Option<u64>,
}

impl Wait {
    pub(super) fn new(now: Instant, seq: u64, reason: Reason) -> Self {
        Self {
            began_at: seq,
            refused: BTreeSet::new(),
            parked: BTreeSet::new(),
            released: BTreeSet::new(),
            in_flight: 0,
            backoff: Backoff::new(now),
            failed_after: 0,
            failed_at: now,
            is_failing: true,
            reason,
            holds_at_refusal: 0,
            topics: BTreeMap::new(),
            round_at: None,
            untried: None,
        }
    }

    pub(super) fn first(&self) -> Option<u64> {
        let sets = [&self.refused, &self.parked, &self.released];
        sets.into_iter().filter_map(BTreeSet::first).min().copied()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.released.is_empty() && self.in_flight == 0
    }

    /// Whether a new message should start a round, because it may show that the remote works.
    pub(super) fn wants_more(&self, refused_max: usize) -> bool {
        self.is_idle() && (1..refused_max).contains(&self.refused.len())
    }

    /// Whether a wait that has reached [`REFUSED_MAX`] should start its next round without a pause.
    pub(super) fn wants_probe(&self) -> bool {
        self.refused.len() == REFUSED_MAX || self.topics.values().any(Option::is_some)
    }

    /// Notes the topic of a parked message. Returns whether it is the first of that topic.
    pub(super) fn note_topic(&mut self, topic: u64, seq: u64) -> bool {
        let is_new = self.topics.len() < TOPICS_MAX && !self.topics.contains_key(&topic);
        self.topics.extend(is_new.then_some((topic, Some(seq))));
        is_new
    }

    pub(super) fn tried_topic(&mut self, topic: u64) {
        if self.topics.len() < TOPICS_MAX || self.topics.contains_key(&topic) {
            self.topics.insert(topic, None);
        }
    }

    /// Takes the oldest message of a topic that was not tried yet, or else the newest message.
    fn take_probe(&mut self) -> Option<u64> {
        let mut untried = self.topics.values_mut().filter_map(Option::take);
        untried.find(|seq| self.parked.remove(seq)).or_else(|| self.parked.pop_last())
    }

    /// Whether a message would overtake a refused one.
    pub(super) fn is_probe(&self, seq: u64) -> bool {
        self.refused.first().is_some_and(|first| *first < seq)
    }

    /// Whether a probe has waited in line behind a held backlog. The remote may have been repaired
    /// meanwhile, so the oldest message must go first again.
    pub(super) fn is_late_probe(&self, seq: u64, holds: u64) -> bool {
        self.is_probe(seq) && holds != self.holds_at_refusal
    }

    fn release_one(&mut self, seq: Option<u64>, out: &mut Changes) {
        self.released.extend(seq);
        out.requeued.extend(seq);
        out.wakes |= seq.is_some();
    }

    /// Releases the oldest `count` parked messages.
    pub(super) fn release(&mut self, count: usize, out: &mut Changes) {
        for _ in 0..count.min(self.parked.len()) {
            let seq = self.parked.pop_first();
            self.release_one(seq, out);
        }
    }

    /// Releases the oldest `count` messages, including refused ones.
    pub(super) fn reopen(&mut self, count: usize, out: &mut Changes) {
        if !self.refused.is_empty() {
            self.close();
            self.parked.extend(std::mem::take(&mut self.refused));
        }
        self.release(count, out);
    }

    /// Takes back the released messages. The buffer parks them again when it reaches them.
    pub(super) fn close(&mut self) {
        self.parked.extend(std::mem::take(&mut self.released));
    }

    pub(super) fn start_round(&mut self, out: &mut Changes) {
        // A refused message that has since met an outage is parked, and can be the oldest.
        let sets = [&mut self.refused, &mut self.parked].into_iter().filter(|it| !it.is_empty());
        let seq = sets.min_by_key(|it| it.first().copied()).and_then(BTreeSet::pop_first);
        self.release_one(seq, out);
    }

    /// Sets a refused message aside, and releases later ones to try.
    pub(super) fn refuse(
        &mut self,
        seq: u64,
        (is_repeated, refused_max): (bool, usize),
        out: &mut Changes,
    ) {
        self.refused.insert(seq);
        let tried = self.refused.len() + self.released.len() + self.in_flight;
        if tried < refused_max {
            return self.release(2, out);
        }
        if self.refused.len() >= refused_max {
            self.close();
        }
        if is_repeated && self.is_idle() {
            let probe = self.take_probe();
            self.release_one(probe, out);
        }
    }

    pub(super) fn stuck(&self, key: Key) -> Option<Stuck> {
        let waiting = self.refused.len() + self.parked.len() + self.released.len();
        let last =
            [&self.refused, &self.parked, &self.released].map(BTreeSet::last).into_iter().max();
        (self.is_failing || !self.refused.is_empty()).then(|| Stuck {
            id: key.id(),
            first: self.first().filter(|_| self.in_flight == 0).unwrap_or(self.began_at),
            last: last.flatten().copied().unwrap_or(self.began_at),
            messages: waiting + self.in_flight,
            since: self.backoff.since,
            attempts: self.backoff.failures,
            reason: self.reason.clone(),
        })
    }
}

/// All waits of a link's buffer, and the times of their next rounds.
#[derive(Debug, Default)]
pub(super) struct Waits {
    pub(super) by_key: BTreeMap<Key, Wait>,
    rounds: BTreeSet<(Instant, Key)>,
    /// The waits that may have refused messages.
    pub(super) refusing: BTreeSet<Key>,
    /// The untried waits, by the sequence number of their last message.
    untried: BTreeMap<u64, Key>,
    /// The wait of the message that was skipped last, while it is untried.
    pub(super) latest: Option<Key>,
}

impl Waits {
    /// The key of the wait that a message belongs to or would begin, if its lane has a wait. `target`
    /// may have to read the message, so it is called only if needed.
    pub(super) fn key_in(&self, lane: u64, target: impl FnOnce() -> u64) -> Option<Key> {
        let (first, _) = self.by_key.range(Key { lane, target: None }..).next()?;
        (first.lane == lane).then(|| Key { lane, target: first.target.map(|_| target()) })
    }

    /// Sets or cancels the next round of a wait.
    pub(super) fn schedule(&mut self, key: Key, at: Option<Instant>) {
        let Some(wait) = self.by_key.get_mut(&key).filter(|it| it.untried.is_none()) else {
            return;
        };
        if let Some(before) = std::mem::replace(&mut wait.round_at, at) {
            self.rounds.remove(&(before, key));
        }
        self.rounds.extend(at.map(|at| (at, key)));
    }

    /// Schedules a round for a wait that has none.
    pub(super) fn schedule_unless_due(&mut self, key: Key, at: Instant) {
        if self.by_key.get(&key).is_some_and(|it| it.round_at.is_none()) {
            self.schedule(key, Some(at));
        }
    }

    pub(super) fn next_round(&self) -> Option<(Instant, Key)> {
        self.rounds.first().copied()
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Wait> {
        self.mark_tried(key);
        self.schedule(key, None);
        self.refusing.remove(&key);
        self.by_key.remove(&key)
    }

    /// The number of untried waits.
    pub(super) fn untried(&self) -> usize {
        self.untried.len()
    }

    pub(super) fn untried_from_end(&self, back: usize) -> Option<Key> {
        self.untried.values().nth_back(back).copied()
    }

    pub(super) fn add_untried(&mut self, key: Key, wait: Wait) {
        self.untried.insert(wait.began_at, key);
        self.by_key.insert(key, Wait { is_failing: false, untried: Some(wait.began_at), ..wait });
    }

    /// Notes a message that was parked in a wait, if that is untried.
    pub(super) fn note_message(&mut self, key: Key, seq: u64) {
        if !self.untried.is_empty()
            && let Some(position) = self.by_key.get_mut(&key).and_then(|it| it.untried.as_mut())
        {
            self.untried.remove(&std::mem::replace(position, seq));
            self.untried.insert(seq, key);
            self.latest = Some(key);
        }
    }

    pub(super) fn mark_tried(&mut self, key: Key) {
        if let Some(position) = self.by_key.get_mut(&key).and_then(|it| it.untried.take()) {
            self.untried.remove(&position);
            self.latest.take_if(|it| *it == key);
        }
    }

    /// Ends all untried waits, and returns their messages to the line.
    pub(super) fn requeue_untried(&mut self, out: &mut Changes) {
        self.latest = None;
        let keys = std::mem::take(&mut self.untried).into_values();
        let mut skipped: Vec<_> =
            keys.filter_map(|key| self.by_key.remove(&key)).flat_map(|it| it.parked).collect();
        // The line is sorted, so this order puts each insertion at its front.
        skipped.sort_unstable_by(|a, b| b.cmp(a));
        out.requeued.extend(skipped);
    }

    /// Ends the current round of a wait.
    pub(super) fn close(&mut self, now: Instant, key: Key) {
        self.by_key.entry(key).and_modify(Wait::close);
        self.review(now, key);
    }

    /// Ends a wait that holds nothing back any more, and schedules a round for one that would
    /// otherwise wait for ever.
    pub(super) fn review(&mut self, now: Instant, key: Key) {
        let Some(wait) = self.by_key.get(&key) else { return };
        let is_empty = wait.parked.is_empty() && wait.refused.is_empty();
        // A sample is sent only if its wait still exists when its connection reaches it.
        let awaits_sample = wait.backoff.failures == 0 && !wait.released.is_empty();
        if is_empty && !awaits_sample && (!wait.is_failing || wait.is_idle()) {
            self.remove(key);
        } else if wait.is_idle() {
            self.schedule_unless_due(key, now);
        }
    }
}
