//! Remembers which message the remote may have received last on each topic with a retained value, until
//! it has been compared with the store (`order::values`). Does no I/O.

mod hand_over;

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

    /// Notes that a message has left the buffer, with the result of its last attempt.
    pub(super) fn removed(&mut self, now: Instant, sequence: u64, arrival: Arrival) {
        let sent = (!self.sent.is_empty()).then(|| self.sent.remove(&sequence)).flatten();
        if let Some(sent) = sent.filter(|it| arrival != Arrival::None || it.is_unconfirmed) {
            self.land(now, sent, arrival == Arrival::Confirmed);
        }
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
            || self.landed.values().any(|it| it.is_outdated && it.checks == 0)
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

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn value(at_ms: u64) -> SentValue {
        SentValue {
            topic: "t".into(),
            stamp: Stamp::new(at_ms, None, "c", &[]),
            sent_ms: at_ms,
            is_outdated: false,
            rival: None,
        }
    }

    /// Sends an old and a new value, and acknowledges them in that order. Returns the date of the one
    /// that counts as the last.
    fn last(connections: [usize; 2], overlap: bool) -> u64 {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, connections[0], value(100));
        values.sent(start + MS * if overlap { 1 } else { 3 }, 2, connections[1], value(200));
        values.removed(start + MS * 2, 1, Arrival::Confirmed);
        values.removed(start + MS * 4, 2, Arrival::Confirmed);
        values.due(start + CHECKS[1])[0].1.stamp.at_ms
    }

    #[test]
    fn older_value_counts_as_last_if_two_connections_overlap() {
        assert_eq!([last([0, 0], true), last([0, 1], false), last([0, 1], true)], [200, 200, 100]);
    }

    #[test]
    fn stored_value_with_an_equal_date_is_repeated_only_at_the_last_check() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, 0, value(100));
        values.removed(start, 1, Arrival::Confirmed);
        let overtakes = CHECKS.map(|after| {
            let (topic, landed) = values.due(start + after).remove(0);
            values.checked(&topic, &landed);
            let stored = |at_ms| Stamp::new(at_ms, None, "c", b"other");
            [99, 100, 101, 300].map(|at_ms| landed.is_overtaken_by(&stored(at_ms), || 200))
        });
        assert_eq!(overtakes, [[false, false, true, false], [false, true, true, false]]);
    }

    #[test]
    fn value_from_before_the_acknowledgement_is_repeated_although_the_clock_slews_or_jumps() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, 0, SentValue { sent_ms: 1_000, ..value(100) });
        values.removed(start + MS * 20, 1, Arrival::Confirmed);
        let (_, landed) = values.due(start + CHECKS[1]).remove(0);
        let overtakes = |counted_back_ms| {
            let stored = |at_ms| Stamp::new(at_ms, None, "rival", b"other");
            [990, 1_020, 1_021].map(|ms| landed.is_overtaken_by(&stored(ms), || counted_back_ms))
        };
        assert_eq!(overtakes(980), [true, true, false], "the clock has slewed backwards");
        assert_eq!(overtakes(60_000), [true; 3], "the clock has jumped");
    }

    #[test]
    fn concurrent_value_of_another_client_is_repeated_if_the_store_has_kept_it() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, 0, value(1_000));
        values.removed(start, 1, Arrival::Confirmed);
        let overtakes = CHECKS.map(|after| {
            let (topic, landed) = values.due(start + after).remove(0);
            values.checked(&topic, &landed);
            let stored = |at_ms| Stamp::new(at_ms, None, "rival", b"other");
            [499, 500].map(|at_ms| landed.is_overtaken_by(&stored(at_ms), || 2_000))
        });
        assert_eq!(overtakes, [[false, false], [false, true]]);
    }

    #[test]
    fn replaced_rival_still_overtakes_the_messages_that_are_older() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        let rival = Stamp::new(300, None, "rival", b"other");
        values.sent(start, 1, 0, SentValue { rival: Some(rival), ..value(100) });
        values.removed(start, 1, Arrival::Confirmed);
        values.sent(start, 2, 0, value(200));
        let stored = Stamp::new(900, None, "c", b"newest");
        let found = |at_ms| values.rival_between("t", &value(at_ms).stamp, &stored);
        assert_eq!([299, 300, 400].map(found), [Some(rival), None, None]);
    }

    #[test]
    fn rival_is_kept_until_its_topic_is_forgotten() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        let rival = Some(Stamp::new(300, None, "rival", b"other"));
        let is_kept = |values: &mut SentValues| {
            values.prune_rivals();
            !values.rivals.is_empty()
        };
        values.sent(start, 1, 0, SentValue { rival, ..value(100) });
        assert!(is_kept(&mut values), "the message is in flight");
        values.removed(start, 1, Arrival::Confirmed);
        assert!(is_kept(&mut values), "the message is not checked yet");
        let (topic, landed) = values.due(start + CHECKS[0]).remove(0);
        assert!(values.forget(&topic, &landed));
        assert!(!is_kept(&mut values));
    }

    #[test]
    fn repeat_after_a_clock_step_is_compared_by_its_stored_date() {
        let mut values = SentValues::default();
        values.note_dates("t", 100, 60_100);
        assert_eq!([60_100, 60_200].map(|it| values.stored_date_ms("t", it)), [100, 60_200]);
    }

    #[test]
    fn repeat_is_owed_from_the_sending_of_an_outdated_message_until_its_topic_is_forgotten() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, 0, SentValue { is_outdated: true, ..value(100) });
        assert!(values.owes_repeat());
        values.removed(start, 1, Arrival::Confirmed);
        assert!(values.owes_repeat());
        let (topic, landed) = values.due(start + CHECKS[0]).remove(0);
        values.forget(&topic, &landed);
        values.sent(start, 2, 0, value(200));
        assert!(!values.owes_repeat());
    }

    #[test]
    fn overlap_counts_for_every_message_that_was_in_flight() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        for (sequence, connection, at_ms) in [(1, 0, 100), (2, 1, 100), (3, 1, 200)] {
            values.sent(start, sequence, connection, value(at_ms));
        }
        (1..=2).for_each(|sequence| values.removed(start + MS, sequence, Arrival::Confirmed));
        assert!(values.due(start + CHECKS[1]).is_empty(), "the newest is still in flight");
        values.put_back(3);
        assert!(values.due(start + CHECKS[1]).is_empty(), "it waits for another attempt");
        values.removed(start + MS, 3, Arrival::Confirmed);
        assert_eq!(values.due(start + CHECKS[1])[0].1.stamp.at_ms, 100);
    }

    #[test]
    fn refused_topic_is_due_again_after_a_pause_unless_another_message_has_landed() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, 0, value(100));
        values.removed(start, 1, Arrival::Confirmed);
        let now = start + CHECKS[1];
        let (topic, landed) = values.due(now).remove(0);
        assert!(values.forget(&topic, &landed));
        values.refused(now, topic.clone(), landed);
        assert_eq!([now, now + REFUSED_PAUSE].map(|at| values.due(at).len()), [0, 1]);
        values.sent(now, 2, 0, value(200));
        values.removed(now, 2, Arrival::Confirmed);
        values.refused(now, topic, landed);
        assert_eq!(values.due(now + CHECKS[0])[0].1.stamp.at_ms, 200);
    }

    #[test]
    fn message_without_an_answer_is_checked_however_it_leaves_the_buffer() {
        let start = Instant::now();
        let is_checked = |then: &dyn Fn(&mut SentValues)| {
            let mut values = SentValues::default();
            values.sent(start, 1, 0, value(100));
            then(&mut values);
            !values.due(start + CHECKS[0]).is_empty()
        };
        assert!(!is_checked(&|it| it.removed(start, 1, Arrival::None)), "it was never sent");
        assert!(is_checked(&|it| {
            it.put_back(1);
            it.sent(start, 1, 0, value(100));
            it.removed(start, 1, Arrival::None);
        }));
        assert!(is_checked(&|it| {
            it.put_all_back();
            it.removed(start, 1, Arrival::Confirmed);
        }));
        for is_buffered in [false, true] {
            let then = |it: &mut SentValues| {
                it.put_back(1);
                it.find_removed(start, |_| is_buffered);
            };
            assert_eq!(is_checked(&then), !is_buffered);
        }
    }

    #[test]
    fn newer_message_without_an_answer_does_not_hide_an_older_one() {
        for dates in [[100, 200], [200, 100]] {
            let (mut values, start) = (SentValues::default(), Instant::now());
            for (sequence, at_ms) in (1..).zip(dates) {
                values.sent(start, sequence, 0, value(at_ms));
                values.removed(start, sequence, Arrival::Possible);
            }
            assert_eq!(values.due(start + CHECKS[0])[0].1.stamp.at_ms, 100, "{dates:?}");
        }
    }

    #[test]
    fn stop_waits_for_the_first_check_of_a_sent_message_and_for_its_repeat() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, 0, value(100));
        assert!(values.awaits_check(), "it is in flight");
        values.put_back(1);
        assert!(!values.awaits_check(), "it stays in the buffer");
        values.sent(start, 1, 0, value(100));
        values.removed(start, 1, Arrival::Confirmed);
        assert!(values.awaits_check(), "its check is not due yet");
        let (topic, landed) = values.due(start + CHECKS[0]).remove(0);
        values.checked(&topic, &landed);
        assert!(!values.awaits_check(), "the second check takes too long");
        values.is_repeating = true;
        assert!(values.awaits_check(), "a repeat has not reached the buffer");
    }

    #[test]
    fn topic_is_checked_twice_and_again_after_a_new_message() {
        let (mut values, start) = (SentValues::default(), Instant::now());
        values.sent(start, 1, 0, value(100));
        values.removed(start, 1, Arrival::Confirmed);
        assert!(values.due(start).is_empty());
        let (_, first) = values.due(start + CHECKS[0]).remove(0);
        values.checked("t", &first);
        assert!(values.due(start + CHECKS[0]).is_empty());
        let (_, second) = values.due(start + CHECKS[1]).remove(0);
        values.sent(start, 2, 0, value(200));
        values.removed(start, 2, Arrival::Confirmed);
        assert!(!values.forget("t", &second));
        assert_eq!(values.due(start + CHECKS[0]).len(), 1);
    }
}
