//! Keeps the retained values that a worker delivers in the order of their dates. Does no I/O.
//!
//! A retained message takes two paths: it is routed live, and it is stored through Raft. Either may be the
//! faster one, and live messages from different nodes can overtake each other (decision 30).

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_session::{Message, MessageId, QoS};
use spanmq_state::{CONCURRENT_MS, Millis, Stamp, Timing};
use spanmq_topic::TopicName;

use super::successors::{Successors, without_connection};

/// The longest time from the routing of a retained message to its storage on a node with a lease. A
/// proposal that takes longer has timed out.
pub(super) const STORING_MAX: Duration = Duration::from_secs(10);
/// How long a topic waits for its newest value to arrive live, after an older one came out of order.
const CORRECTION_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of topics in one generation of [`RecentValues`].
const TOPICS_MAX: usize = 50_000;

/// The date and ID of a retained message, compared to tell which of two is newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version(Millis, MessageId);

impl Version {
    fn of(message: &Message) -> Self {
        Self(message.timestamp_ms, message.id)
    }
}

/// When a subscription was made.
#[derive(Debug, Clone, Copy)]
pub(super) struct Since {
    /// Number of live retained messages that the worker had delivered when the subscription was
    /// made.
    count: u64,
    ms: Millis,
}

#[derive(Debug, Clone, Copy)]
struct Live {
    version: Version,
    stamp: Stamp,
    count: u64,
    /// False once the topic is known to have lost the subscribers that got this message.
    has_subscribers: bool,
}

/// The decision on whether to send a stored retained value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    /// Send the stored retained message. It is so recent that older messages on its topic may still
    /// arrive live; see [`Ahead`].
    SendAhead,
    /// Do not send the stored retained message: the subscriber already received it or a newer one.
    Skip,
    /// Send nothing yet, and read the topic's stored retained message again later.
    Wait,
}

/// The last retained message per topic that this worker has delivered live. The store takes over from
/// this memory, so entries are kept for one to two times [`STORING_MAX`].
#[derive(Default)]
pub(super) struct RecentValues {
    generations: [HashMap<TopicName, Live>; 2],
    rotated_at: Option<Instant>,
    count: u64,
    /// The topics whose last delivery may not be their newest value. Each of them is a stored topic
    /// or was in `generations` lately, which limits them.
    doubts: HashMap<TopicName, Doubt>,
    successors: Successors,
    /// When a session has last come from another worker or node, whose deliveries are unknown here.
    arrived_ms: Millis,
}

/// A delivery that must be compared with the store.
#[derive(Debug, Clone, Copy)]
struct Doubt {
    last: Stamp,
    due: Instant,
    /// The date of a newer value that was seen live, and until when the comparison waits for the
    /// store to have it.
    awaited: Option<(Millis, Instant)>,
}

impl RecentValues {
    fn get(&self, topic: &str) -> Option<&Live> {
        self.generations.iter().find_map(|values| values.get(topic))
    }

    pub(super) fn last(&self, topic: &str) -> Option<Stamp> {
        self.get(topic).map(|it| it.stamp)
    }

    /// Decides whether a live retained message is delivered, and remembers it if so. If its topic has
    /// a newer value, a message that [`yields`] is left out. Any other may have been acknowledged, so it
    /// is delivered, and the newest value follows it again.
    pub(super) fn admit(
        &mut self,
        (now, now_ms): (Instant, Millis),
        message: &Message,
        (stamp, timing): (Stamp, Timing),
        stored: impl FnOnce() -> Option<Stamp>,
    ) -> bool {
        let is_newer = |other: &Stamp| stamp.is_superseded(timing, other);
        let is_settled = |of: &Stamp| of.at_ms + CONCURRENT_MS < now_ms;
        let last = self.last(&message.topic);
        let delivered = last.filter(is_newer);
        // A value that supersedes a fresh message is fresh too, and so in this memory. A later one from
        // the same connection is normally behind this one on the same path; see `Successors`.
        let stored = (delivered.is_none() && is_settled(&stamp)).then(stored).flatten();
        // The store would prefer this message to a later value from a link, but may never get one so old.
        let is_later_link = |it: &Stamp| {
            let is_later = (stamp.at_ms + CONCURRENT_MS..=now_ms).contains(&it.at_ms);
            is_later && stamp.came_over(None) && !it.came_over(None)
        };
        let is_behind_link = last.iter().chain(&stored).any(is_later_link);
        // Two connections of one client are never concurrent. The store orders them by their epochs,
        // which a live message lacks.
        let is_reconnected = |it: &&Stamp| {
            let is_later = timing == Timing::Prompt && it.at_ms > stamp.at_ms;
            is_later && it.is_same_client(&stamp) && !it.is_same_connection(&stamp)
        };
        let reconnected_ms = last.iter().chain(&stored).find(is_reconnected).map(|it| it.at_ms);
        let is_successor = |it: &Stamp| it.is_same_connection(&stamp) && it.at_ms > stamp.at_ms;
        let is_outdated = delivered.is_some() || last.iter().chain(&stored).any(is_successor);
        let stored = stored.filter(|it| is_newer(it) && !it.is_same_connection(&stamp));
        let mut newer = delivered.iter().chain(stored.iter().filter(|it| is_settled(it)));
        if yields(message) && newer.any(|it| !stamp.is_will_beside(it)) {
            return false;
        }
        self.note(now, message, stamp);
        // A will has no successor, and a link's backlog can be far behind a synced store.
        if is_outdated && !stamp.writer.is_will && stamp.came_over(None) {
            self.successors.expect(message.topic.clone(), stamp, now + STORING_MAX);
        }
        let predates_arrival = self.predates_arrival(&stamp, now_ms);
        if delivered.or(stored).is_some()
            || predates_arrival
            || is_behind_link
            || reconnected_ms.is_some()
            || self.doubts.contains_key(&message.topic)
        {
            // The store may not have the value yet that such a session has got.
            let next_ms = (predates_arrival && yields(message)).then_some(stamp.at_ms + 1);
            let newer_ms = delivered.map(|it| it.at_ms).or(reconnected_ms).or(next_ms);
            self.doubt(now, message.topic.clone(), stamp, newer_ms);
        }
        true
    }

    /// Schedules a correction if the store has a later value than a message from a link. Normally the
    /// link's sender repeats its newest value instead.
    pub(super) fn doubt_link(
        &mut self,
        now: Instant,
        topic: &TopicName,
        stamp: Stamp,
        stored: Option<Stamp>,
    ) {
        if stored.is_some_and(|it| it.at_ms > stamp.at_ms) {
            self.doubt(now, topic.clone(), without_connection(stamp), None);
        }
    }

    pub(super) fn note_arrival(&mut self, now_ms: Millis) {
        self.arrived_ms = now_ms;
    }

    /// Whether a session that has just arrived may have got a newer value from its former worker.
    fn predates_arrival(&self, stamp: &Stamp, now_ms: Millis) -> bool {
        let age = Duration::from_millis(now_ms.saturating_sub(self.arrived_ms));
        stamp.at_ms <= self.arrived_ms && age < STORING_MAX && stamp.came_over(None)
    }

    fn doubt(&mut self, now: Instant, topic: TopicName, last: Stamp, newer_ms: Option<Millis>) {
        let before = self.doubts.get(&topic).and_then(|it| it.awaited);
        let awaited = before.max(newer_ms.map(|ms| (ms, now + STORING_MAX)));
        self.doubts.insert(topic, Doubt { last, due: now + CORRECTION_DELAY, awaited });
    }

    pub(super) fn note(&mut self, now: Instant, message: &Message, stamp: Stamp) {
        if self.generations[0].len() >= TOPICS_MAX {
            self.rotate(now);
        }
        self.successors.forget(&message.topic);
        self.count += 1;
        let (version, count) = (Version::of(message), self.count);
        let live = Live { version, stamp, count, has_subscribers: true };
        self.generations[0].insert(message.topic.clone(), live);
    }

    /// Notes that the store has found two writes to `topic` out of order.
    pub(super) fn contested(&mut self, now: Instant, topic: &str) {
        let last = self.generations.iter().find_map(|values| values.get_key_value(topic));
        if let Some((topic, live)) = last.filter(|(_, it)| it.has_subscribers) {
            // An older message without the retain flag may have followed that value.
            let doubted = self.doubts.get(topic).map(|it| it.last);
            let last = doubted.filter(|it| it.at_ms < live.stamp.at_ms).unwrap_or(live.stamp);
            self.doubt(now, topic.clone(), last, None);
        }
    }

    /// Notes that a topic has no subscriber on this worker. Its last delivery here causes no correction,
    /// because a session that arrives later has got its values elsewhere. It still outranks older messages.
    pub(super) fn note_no_subscriber(&mut self, topic: &str) {
        let entries = self.generations.iter_mut().filter_map(|values| values.get_mut(topic));
        entries.for_each(|live| live.has_subscribers = false);
        self.doubts.remove(topic);
        self.successors.forget(topic);
    }

    /// A subscriber has got `late` out of order. If the topic's newest value is not `stored` yet,
    /// schedules a comparison with the store, and returns true.
    pub(super) fn doubt_until_stored(
        &mut self,
        now: Instant,
        topic: &TopicName,
        late: Stamp,
        stored: Option<Stamp>,
    ) -> bool {
        let known_ms = stored.map_or(late.at_ms, |it| it.at_ms.max(late.at_ms));
        let pending_ms = self.get(topic).map(|live| live.stamp.at_ms).filter(|ms| *ms > known_ms);
        if pending_ms.is_some() {
            self.doubt(now, topic.clone(), without_connection(late), pending_ms);
        }
        pending_ms.is_some()
    }

    /// Ends the wait of all topics for their newest value to arrive live, or to be stored.
    pub(super) fn make_doubts_due(&mut self, now: Instant) {
        self.doubts.values_mut().for_each(|doubt| (doubt.due, doubt.awaited) = (now, None));
        self.successors.make_due(now);
    }

    /// Takes the topics that are due for a comparison with the store, each with its last delivery.
    pub(super) fn due_doubts(
        &mut self,
        now: Instant,
        stored: impl Fn(&TopicName) -> Option<Stamp>,
    ) -> Vec<(TopicName, Stamp)> {
        for (topic, last) in self.successors.overdue(now) {
            let doubt = self.doubts.entry(topic).or_insert(Doubt { last, due: now, awaited: None });
            doubt.last = last;
        }
        let is_due = |topic: &TopicName, doubt: &mut Doubt| {
            let lags = |(ms, until)| now < until && stored(topic).is_none_or(|it| it.at_ms < ms);
            if doubt.due <= now && doubt.awaited.is_some_and(lags) {
                doubt.due = now + CORRECTION_DELAY;
            }
            doubt.due <= now
        };
        self.doubts.extract_if(is_due).map(|(topic, doubt)| (topic, doubt.last)).collect()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if self.rotated_at.is_none_or(|at| now.saturating_duration_since(at) >= STORING_MAX) {
            self.rotate(now);
            self.doubts.shrink_to_fit();
            self.successors.shrink_to_fit();
        }
    }

    fn rotate(&mut self, now: Instant) {
        self.generations[1] = std::mem::take(&mut self.generations[0]);
        self.rotated_at = Some(now);
    }

    pub(super) fn since(&self, now_ms: Millis) -> Since {
        Since { count: self.count, ms: now_ms }
    }

    /// Whether a value of `topic` with this date or a later one was delivered since a subscription.
    pub(super) fn has_delivered(&self, topic: &str, at_ms: Millis, since: Since) -> bool {
        self.get(topic).is_some_and(|it| it.count > since.count && it.stamp.at_ms >= at_ms)
    }

    /// Decides whether to send a stored retained message to a new subscriber. `gets_live` is true
    /// if the subscriber has received every live message on this topic since it subscribed.
    pub(super) fn judge(
        &self,
        now_ms: Millis,
        stored: &Message,
        since: Since,
        gets_live: bool,
    ) -> Verdict {
        let live = self.get(&stored.topic).filter(|live| live.version >= Version::of(stored));
        // Use the absolute difference, because a date from another cluster may be ahead.
        let age_ms = now_ms.abs_diff(stored.timestamp_ms);
        match live {
            Some(live) if gets_live && live.count > since.count => Verdict::Skip,
            Some(_) => Verdict::Send,
            // It was published after the SUBSCRIBE, so it is expected live.
            None if age_ms < CONCURRENT_MS && stored.timestamp_ms > since.ms => Verdict::Wait,
            None if Duration::from_millis(age_ms) < STORING_MAX => Verdict::SendAhead,
            None => Verdict::Send,
        }
    }
}

/// Whether a message is left out wherever its topic has a newer value. A client's backdated QoS 1 or 2
/// write is not: the store may have taken it before the newer one, and then it is acknowledged.
fn yields(message: &Message) -> bool {
    let is_owed = || message.qos != QoS::AtMostOnce && message.origin.link().is_none();
    message.id.is_will() || message.id.is_backdated() && !is_owed()
}

/// Whether subscribers whose last message is `last` must get the `stored` value again.
pub(crate) fn needs_correction(last: &Stamp, stored: &Stamp) -> bool {
    let follows_live = stored.is_same_connection(last) && !stored.writer.is_will;
    stored.at_ms > last.at_ms && stored.replaces(last) && !follows_live
}

/// A stored retained message that was sent to a new subscriber while older messages on its topic
/// may still arrive live. It is remembered so that those can be skipped.
#[derive(Debug)]
pub(super) struct Ahead {
    publisher: Arc<str>,
    version: Version,
    /// Live QoS 1/2 messages published from this time on must be delivered, even if they are older
    /// than the stored value that was already sent.
    owed_from_ms: u64,
}

impl Ahead {
    /// Records that the stored value `sent` went to a subscriber. `is_only` is true if no other or
    /// earlier subscription of the session matches the topic.
    pub(super) fn new(sent: &Message, since: Since, is_only: bool) -> Self {
        let owed_from_ms = if is_only { since.ms + 1 } else { 0 };
        Self { publisher: sent.from.clone(), version: Version::of(sent), owed_from_ms }
    }

    /// Whether the value that was sent is `stored` or a newer one.
    pub(super) fn covers(&self, stored: &Message) -> bool {
        self.version >= Version::of(stored)
    }

    /// Whether the stored retained message that was already sent supersedes `live`, a retained
    /// message that arrives live on the same topic. If so, the subscriber does not get `live`.
    pub(super) fn replaces(&self, live: &Message, is_acknowledged: bool) -> bool {
        live.from == self.publisher
            && self.covers(live)
            && !(is_acknowledged && live.timestamp_ms >= self.owed_from_ms)
    }
}

#[cfg(test)]
mod tests;
