//! Whether a stored retained value may be sent to a new subscriber now. Pure.
//!
//! A retained message takes two paths: it is routed live, and it is stored through Raft. Either may be the
//! faster one, and a subscriber must not get an older value after a newer one (decision 30).

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use spanmq_clock::Instant;
use spanmq_session::{Message, MessageId};
use spanmq_topic::TopicName;

/// The longest lead of one path over the other that is corrected.
pub(super) const LEAD_MAX: Duration = Duration::from_secs(1);
/// How long a value that was published after the SUBSCRIBE waits for its live copy.
const LIVE_COPY_WAIT: Duration = Duration::from_millis(250);
/// Topics in one generation of [`RecentValues`].
const TOPICS_MAX: usize = 100_000;

/// Orders the messages of one publisher, and roughly those of several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version(u64, MessageId);

impl Version {
    fn of(message: &Message) -> Self {
        Self(message.timestamp_ms, message.id)
    }
}

/// When a subscription was made.
#[derive(Debug, Clone, Copy)]
pub(super) struct Since {
    /// Live retained messages that the worker had delivered.
    count: u64,
    ms: u64,
}

#[derive(Debug, Clone, Copy)]
struct Live {
    version: Version,
    count: u64,
    at: Instant,
}

/// What becomes of a stored value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    /// Older messages of its topic may still arrive live; see [`Ahead`].
    SendAhead,
    /// The subscriber has had this value or a newer one.
    Skip,
    /// Read it again later.
    Wait,
}

/// The latest retained message of each topic that this worker has delivered live, for one to two [`LEAD_MAX`].
#[derive(Default)]
pub(super) struct RecentValues {
    generations: [HashMap<TopicName, Live>; 2],
    rotated_at: Option<Instant>,
    count: u64,
}

impl RecentValues {
    pub(super) fn note(&mut self, now: Instant, message: &Message) {
        if self.generations[0].len() >= TOPICS_MAX {
            self.rotate(now);
        }
        self.count += 1;
        let live = Live { version: Version::of(message), count: self.count, at: now };
        self.generations[0].insert(message.topic.clone(), live);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if self.rotated_at.is_none_or(|at| now.saturating_duration_since(at) >= LEAD_MAX) {
            self.rotate(now);
        }
    }

    fn rotate(&mut self, now: Instant) {
        self.generations[1] = std::mem::take(&mut self.generations[0]);
        self.rotated_at = Some(now);
    }

    pub(super) fn since(&self, now_ms: u64) -> Since {
        Since { count: self.count, ms: now_ms }
    }

    /// `gets_live`: the subscriber has been given every live message of this topic since it subscribed.
    pub(super) fn judge(
        &self,
        (now, now_ms): (Instant, u64),
        stored: &Message,
        since: Since,
        gets_live: bool,
    ) -> Verdict {
        // Only a link that compares is sent deletions. It orders them by their stamps.
        if stored.payload.is_empty() {
            return Verdict::Send;
        }
        let version = Version::of(stored);
        let live = self.generations.iter().find_map(|values| values.get(&stored.topic));
        if let Some(live) = live.filter(|live| live.version >= version) {
            let is_storing = now.saturating_duration_since(live.at) < LEAD_MAX;
            return match live.version > version && is_storing {
                _ if gets_live && live.count > since.count => Verdict::Skip,
                true => Verdict::Wait,
                false => Verdict::Send,
            };
        }
        // The publisher's node may have a clock that is ahead.
        match Duration::from_millis(now_ms.abs_diff(stored.timestamp_ms)) {
            age if age < LIVE_COPY_WAIT && stored.timestamp_ms > since.ms => Verdict::Wait,
            age if age < LEAD_MAX => Verdict::SendAhead,
            _ => Verdict::Send,
        }
    }
}

/// A stored value that was sent before its predecessors may have arrived live.
#[derive(Debug)]
pub(super) struct Ahead {
    publisher: Arc<str>,
    version: Version,
    /// Acknowledged messages from this time on are owed to the subscriber, even if they are older.
    owed_from_ms: u64,
}

impl Ahead {
    /// `is_only`: no other or earlier subscription of the session matches the topic.
    pub(super) fn new(sent: &Message, since: Since, is_only: bool) -> Self {
        let owed_from_ms = if is_only { since.ms + 1 } else { 0 };
        Self { publisher: sent.from.clone(), version: Version::of(sent), owed_from_ms }
    }

    /// Whether a live retained message of the same topic is left out.
    pub(super) fn replaces(&self, live: &Message, is_acknowledged: bool) -> bool {
        live.from == self.publisher
            && Version::of(live) < self.version
            && !(is_acknowledged && live.timestamp_ms >= self.owed_from_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MessageIds;

    /// Values of one topic, published at these times.
    fn values<const N: usize>(times_ms: [u64; N]) -> [Message; N] {
        let mut ids = MessageIds::new();
        times_ms.map(|timestamp_ms| {
            let topic = TopicName::new("t").unwrap();
            Message {
                timestamp_ms,
                ..crate::worker::sys_topics::message(topic, "x".into(), &mut ids)
            }
        })
    }

    #[test]
    fn a_stored_value_is_skipped_once_the_subscriber_has_had_a_newer_one() {
        let ([old, new], now) = (values([5_000, 5_000]), Instant::now());
        let mut recent = RecentValues::default();
        let since = recent.since(5_000);
        recent.note(now, &new);
        assert_eq!(recent.judge((now, 5_001), &old, since, true), Verdict::Skip);
        assert_eq!(recent.judge((now, 5_001), &new, since, true), Verdict::Skip);
        assert_eq!(recent.judge((now, 5_001), &new, since, false), Verdict::Send);
    }

    #[test]
    fn a_replay_waits_for_a_value_that_was_routed_before_the_subscribe_and_is_not_stored_yet() {
        let ([old, new], now) = (values([1_000, 5_000]), Instant::now());
        let mut recent = RecentValues::default();
        recent.note(now, &new);
        let since = recent.since(5_001);
        assert_eq!(recent.judge((now, 5_001), &old, since, true), Verdict::Wait);
        assert_eq!(recent.judge((now, 5_002), &new, since, true), Verdict::Send);
        // The write was refused.
        assert_eq!(recent.judge((now + LEAD_MAX, 6_001), &old, since, true), Verdict::Send);
    }

    #[test]
    fn a_value_that_is_stored_before_it_arrives_live_waits_or_replaces_its_predecessors() {
        let ([before, stored, after], now) = (values([4_990, 4_995, 5_010]), Instant::now());
        let recent = RecentValues::default();
        let since = recent.since(5_000);
        assert_eq!(recent.judge((now, 5_020), &after, since, true), Verdict::Wait);
        assert_eq!(recent.judge((now, 5_020), &stored, since, true), Verdict::SendAhead);
        assert_eq!(recent.judge((now, 9_000), &stored, since, true), Verdict::Send);
        let ahead = Ahead::new(&stored, since, true);
        assert!(ahead.replaces(&before, true) && !ahead.replaces(&after, false));
        let beside_another = Ahead::new(&stored, since, false);
        assert!(beside_another.replaces(&before, false) && !beside_another.replaces(&before, true));
    }
}
