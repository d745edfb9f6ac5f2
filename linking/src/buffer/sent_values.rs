//! Remembers which message the remote may have received last on each topic with a retained value, until
//! it has been compared with the store (`order::values`). Does no I/O.

mod hand_over;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_state::{CONCURRENT_MS, Millis, Stamp};

/// When a message is compared with the store, counted from its acknowledgement. A newer value is
/// normally stored by the first time, even if its node has gathered it for 250 ms. By the second, its
/// proposal has timed out if it is not.
const CHECKS: [Duration; 2] = [Duration::from_millis(400), Duration::from_secs(6)];
/// The pause before the next attempt, if the buffer has refused to repeat the newest value.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// Above this number of topics, only messages that are known to be outdated are remembered. Those are
/// limited by the number of retained messages.
const TOPICS_MAX: usize = 100_000;

/// A message on its way to the remote.
#[derive(Debug, Clone)]
pub(crate) struct SentValue {
    /// The local topic.
    pub(crate) topic: Arc<str>,
    pub(crate) stamp: Stamp,
    /// The date of this attempt, by the cluster clock.
    pub(crate) sent_ms: Millis,
    /// Whether a newer value may already have overtaken it.
    pub(crate) is_outdated: bool,
    /// The stored value, if it is a newer local write that takes another path to the remote.
    pub(crate) rival: Option<Stamp>,
}

/// The message that the remote may have received last on a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Landed {
    stamp: Stamp,
    /// When it was acknowledged, or left the buffer without an answer.
    pub(crate) at: Instant,
    /// The date of `at`, counted from the date of the last attempt.
    at_ms: Millis,
    connection: usize,
    /// The last message that another connection has delivered, and when it was acknowledged.
    rival: Option<(Stamp, Instant)>,
    checks: usize,
    /// Whether it was already outdated when it was sent.
    is_outdated: bool,
    /// When the buffer last refused to repeat the newest value.
    refused_at: Option<Instant>,
}

impl Landed {
    /// Whether the remote may have got the `stored` value before this older message. `landed_ms` gives
    /// the date of the acknowledgement, counted back from the present.
    pub(crate) fn is_overtaken_by(
        &self,
        stored: &Stamp,
        landed_ms: impl FnOnce() -> Millis,
    ) -> bool {
        // Counting back is too early while the cluster clock slews backwards, and `at_ms` is too early
        // if this node has learned of a jump late.
        let landed_ms = || landed_ms().max(self.at_ms);
        // A later value normally crosses by itself, but a buffer that refuses may have refused it too.
        let may_be_missing = || self.refused_at.is_some() || stored.at_ms <= landed_ms();
        // Between concurrent writes the store decides, but this message may still be on its way there.
        let is_decided = stored.at_ms > self.stamp.at_ms || self.is_last_check();
        let (mut latest, is_rival) = (*stored, !stored.is_same_client(&self.stamp));
        latest.at_ms += if is_rival && stored.came_over(None) { CONCURRENT_MS } else { 0 };
        latest.replaces(&self.stamp) && is_decided && may_be_missing()
    }

    fn owes_repeat(&self) -> bool {
        self.is_outdated && self.checks == 0
    }

    fn is_last_check(&self) -> bool {
        self.checks + 1 == CHECKS.len()
    }

    fn due_at(&self) -> Instant {
        self.refused_at.map_or(self.at + CHECKS[self.checks], |at| at + REFUSED_PAUSE)
    }
}

/// Whether a message has reached the remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    Confirmed,
    Possible,
    None,
}

/// A message that was sent, and is still in the buffer.
#[derive(Debug)]
struct Sent {
    value: SentValue,
    connection: usize,
    /// When it was last taken from the buffer.
    at: Instant,
    is_in_flight: bool,
    /// Whether an attempt has ended without an acknowledgement. The remote may still have got it.
    is_unconfirmed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct SentValues {
    /// By sequence number.
    sent: HashMap<u64, Sent>,
    landed: HashMap<Arc<str>, Landed>,
    /// The last [`SentValue::rival`] of each topic in `sent` or `landed`. The store forgets it at the
    /// next write, while older messages can still be in the buffer.
    rivals: HashMap<Arc<str>, Stamp>,
    /// The date with which a topic's stored value was buffered, and its date in the store, if they differ.
    /// It has at most [`TOPICS_MAX`] entries.
    redated: HashMap<Arc<str>, (Millis, Millis)>,
    /// Whether the repeats for forgotten topics are on their way into the buffer.
    pub(crate) is_repeating: bool,
    has_handed_over: bool,
}

impl Sent {
    fn put_back(&mut self) {
        (self.is_in_flight, self.is_unconfirmed) = (false, true);
    }
}

impl SentValues {
    pub(crate) fn sent(&mut self, at: Instant, sequence: u64, connection: usize, value: SentValue) {
        if let Some(rival) = value.rival {
            self.rivals.insert(value.topic.clone(), rival);
        }
        let is_unconfirmed = self.sent.contains_key(&sequence);
        let sent = Sent { value, connection, at, is_in_flight: true, is_unconfirmed };
        self.sent.insert(sequence, sent);
    }

    /// Notes that a value with the date `stored_ms` goes into the buffer with `shared_ms`.
    pub(crate) fn note_dates(&mut self, topic: &str, stored_ms: Millis, shared_ms: Millis) {
        if shared_ms != stored_ms && self.redated.len() < TOPICS_MAX {
            self.redated.insert(topic.into(), (shared_ms, stored_ms));
        }
    }

    /// The date by which a message is compared with the store, whose dates no step corrects.
    pub(crate) fn stored_date_ms(&self, topic: &str, at_ms: Millis) -> Millis {
        self.redated.get(topic).filter(|it| it.0 == at_ms).map_or(at_ms, |it| it.1)
    }

    /// Forgets what [`Self::note_dates`] has noted. The buffer must be empty.
    pub(super) fn forget_dates(&mut self) {
        self.redated = HashMap::new();
    }

    /// A known value that may have overtaken the message `own`, and that `stored` has since replaced.
    pub(crate) fn rival_between(&self, topic: &str, own: &Stamp, stored: &Stamp) -> Option<Stamp> {
        let rival = *self.rivals.get(topic)?;
        let is_between = own.at_ms < rival.at_ms && rival.at_ms <= stored.at_ms;
        (is_between && rival.replaces(own)).then_some(rival)
    }

    /// Forgets the rivals of topics that have no message left to check.
    pub(super) fn prune_rivals(&mut self) {
        if !self.rivals.is_empty() {
            let (busy, landed) = (self.unsettled(), &self.landed);
            self.rivals.retain(|topic, _| busy.contains(topic) || landed.contains_key(topic));
            self.rivals.shrink_to(64);
        }
    }

    /// Forgets the earlier attempts of a message, because newer values now wait for it.
    pub(crate) fn needs_no_check(&mut self, sequence: u64) {
        self.sent.remove(&sequence);
    }

    /// Notes that a message waits in the buffer again.
    pub(super) fn put_back(&mut self, sequence: u64) {
        self.sent.get_mut(&sequence).into_iter().for_each(Sent::put_back);
    }

    pub(super) fn put_all_back(&mut self) {
        self.sent.values_mut().for_each(Sent::put_back);
    }

    /// Notes that a message has left the buffer, with the result of its last attempt. Returns its topic if
    /// the remote has confirmed it, and it was outdated.
    pub(super) fn removed(
        &mut self,
        now: Instant,
        sequence: u64,
        arrival: Arrival,
    ) -> Option<Arc<str>> {
        let sent = (!self.sent.is_empty()).then(|| self.sent.remove(&sequence))??;
        let is_confirmed = arrival == Arrival::Confirmed;
        let outdated = (is_confirmed && sent.value.is_outdated).then(|| sent.value.topic.clone());
        if arrival != Arrival::None || sent.is_unconfirmed {
            self.land(now, sent, is_confirmed);
        }
        outdated
    }

    /// Finds the messages that have expired or were dropped while they waited for another attempt.
    pub(super) fn find_removed(&mut self, now: Instant, is_buffered: impl Fn(u64) -> bool) {
        let removed = self.sent.extract_if(|seq, it| !it.is_in_flight && !is_buffered(*seq));
        Vec::from_iter(removed).into_iter().for_each(|(_, sent)| self.land(now, sent, false));
    }

    fn land(&mut self, now: Instant, sent: Sent, is_confirmed: bool) {
        let Sent { value, connection, at: sent_at, .. } = sent;
        let before = self.landed.get(&value.topic);
        let rival = match before {
            Some(other) if other.connection == connection => other.rival,
            Some(other) => Some((other.stamp, other.at)),
            None if self.landed.len() >= TOPICS_MAX && !value.is_outdated => return,
            None => None,
        };
        // Two connections deliver in either order, so assume that the older message came last.
        let older = rival.filter(|(it, at)| *at >= sent_at && it.at_ms < value.stamp.at_ms);
        let stamp = older.map_or(value.stamp, |(stamp, _)| stamp);
        // If this message has not arrived, an older one is still the last.
        let earlier = before.filter(|it| !is_confirmed && it.stamp.at_ms < stamp.at_ms);
        let stamp = earlier.map_or(stamp, |it| it.stamp);
        let at_ms = value.sent_ms + now.saturating_duration_since(sent_at).as_millis() as Millis;
        let is_outdated = value.is_outdated || earlier.is_some_and(|it| it.is_outdated);
        let (at, checks, refused_at) = (now, 0, None);
        let landed =
            Landed { stamp, at, at_ms, connection, rival, checks, is_outdated, refused_at };
        self.landed.insert(value.topic, landed);
    }

    /// The topics to compare with the store now. Each stays due until [`Self::checked`] or
    /// [`Self::forget`]. A topic with a message in flight, or waiting for another attempt, is not due,
    /// because that message may be newer than the stored value.
    pub(super) fn due(&self, now: Instant) -> Vec<(Arc<str>, Landed)> {
        let due = self.landed.iter().filter(|(_, it)| now >= it.due_at());
        let busy = self.unsettled();
        let due = due.filter(|(topic, _)| !busy.contains(*topic));
        due.map(|(topic, landed)| (topic.clone(), *landed)).collect()
    }

    /// The topics with a message that was sent and is still in the buffer.
    pub(crate) fn unsettled(&self) -> HashSet<Arc<str>> {
        self.sent.values().map(|it| it.value.topic.clone()).collect()
    }

    /// Whether a message is in flight, has not passed its first check, or is about to be corrected.
    pub(crate) fn awaits_check(&self) -> bool {
        self.is_repeating
            || self.sent.values().any(|it| it.is_in_flight)
            || self.landed.values().any(|it| it.checks == 0)
    }

    /// Whether an outdated message has been sent, and the newest value has not been queued behind it yet.
    pub(crate) fn owes_repeat(&self) -> bool {
        self.is_repeating
            || self.sent.values().any(|it| it.value.is_outdated)
            || self.landed.values().any(Landed::owes_repeat)
    }

    /// The same for one topic whose last message has left the buffer.
    pub(super) fn owes_repeat_of(&self, topic: &str) -> bool {
        self.is_repeating || self.landed.get(topic).is_some_and(Landed::owes_repeat)
    }

    /// Notes that the store has nothing newer than `landed`.
    pub(crate) fn checked(&mut self, topic: &str, landed: &Landed) {
        if landed.is_last_check() {
            self.forget(topic, landed);
        } else if let Some(known) = self.landed.get_mut(topic).filter(|it| *it == landed) {
            known.checks += 1;
        }
    }

    /// Remembers a forgotten topic again, because the buffer has refused its newest value. A message
    /// that has landed since takes precedence.
    pub(crate) fn refused(&mut self, now: Instant, topic: Arc<str>, landed: Landed) {
        self.landed.entry(topic).or_insert(Landed { refused_at: Some(now), ..landed });
    }

    /// Forgets a topic. Returns false, and keeps it, if another message has landed since.
    pub(crate) fn forget(&mut self, topic: &str, landed: &Landed) -> bool {
        let is_forgotten =
            self.landed.get(topic) == Some(landed) && self.landed.remove(topic).is_some();
        if self.landed.is_empty() {
            self.landed.shrink_to(64);
        }
        is_forgotten
    }
}
