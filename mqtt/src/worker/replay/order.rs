//! Decides whether a stored retained value may be sent to a new subscriber yet. Does no I/O.
//!
//! A retained message takes two paths: it is routed live, and it is stored through Raft. Either may be the
//! faster one, and a subscriber must not get an older value after a newer one (decision 30).

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use spanmq_clock::Instant;
use spanmq_session::{Message, MessageId};
use spanmq_topic::TopicName;

/// The longest delay between the live delivery of a retained message and its storage through Raft,
/// in either order, for which a subscriber is still protected from getting an older value last.
pub(super) const LEAD_MAX: Duration = Duration::from_secs(1);
/// How long the replay holds back a stored retained message that was published after the SUBSCRIBE,
/// in the expectation that the subscriber gets it live instead.
const LIVE_COPY_WAIT: Duration = Duration::from_millis(250);
/// Maximum number of topics in one generation of [`RecentValues`].
const TOPICS_MAX: usize = 100_000;

/// The timestamp and ID of a retained message, compared to tell which of two is newer. The order is
/// exact for one publisher, and approximate across publishers.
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
    /// Number of live retained messages that the worker had delivered when the subscription was
    /// made.
    count: u64,
    ms: u64,
}

#[derive(Debug, Clone, Copy)]
struct Live {
    version: Version,
    count: u64,
    at: Instant,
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

/// The latest retained message per topic that this worker has delivered live. Entries are kept for
/// one to two times [`LEAD_MAX`].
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

    /// Decides whether to send a stored retained message to a new subscriber. `gets_live` is true
    /// if the subscriber has received every live message on this topic since it subscribed.
    pub(super) fn judge(
        &self,
        (now, now_ms): (Instant, u64),
        stored: &Message,
        since: Since,
        gets_live: bool,
    ) -> Verdict {
        // Always send a deletion (empty payload). Deletions are replayed only to links that sync
        // retained messages, and those links restore the order by timestamp.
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
        // Use the absolute difference, because the clock of the publisher's node may be ahead.
        match Duration::from_millis(now_ms.abs_diff(stored.timestamp_ms)) {
            age if age < LIVE_COPY_WAIT && stored.timestamp_ms > since.ms => Verdict::Wait,
            age if age < LEAD_MAX => Verdict::SendAhead,
            _ => Verdict::Send,
        }
    }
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

    /// Whether the stored retained message that was already sent supersedes `live`, a retained
    /// message that arrives live on the same topic. If so, the subscriber does not get `live`.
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

    /// Builds retained messages on one topic with these timestamps.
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
    fn stored_retained_message_is_skipped_after_a_newer_live_delivery() {
        let ([old, new], now) = (values([5_000, 5_000]), Instant::now());
        let mut recent = RecentValues::default();
        let since = recent.since(5_000);
        recent.note(now, &new);
        assert_eq!(recent.judge((now, 5_001), &old, since, true), Verdict::Skip);
        assert_eq!(recent.judge((now, 5_001), &new, since, true), Verdict::Skip);
        assert_eq!(recent.judge((now, 5_001), &new, since, false), Verdict::Send);
    }

    #[test]
    fn retained_replay_waits_until_a_newer_live_message_is_stored() {
        let ([old, new], now) = (values([1_000, 5_000]), Instant::now());
        let mut recent = RecentValues::default();
        recent.note(now, &new);
        let since = recent.since(5_001);
        assert_eq!(recent.judge((now, 5_001), &old, since, true), Verdict::Wait);
        assert_eq!(recent.judge((now, 5_002), &new, since, true), Verdict::Send);
        // The newer value was never stored, so the old one is sent after the timeout.
        assert_eq!(recent.judge((now + LEAD_MAX, 6_001), &old, since, true), Verdict::Send);
    }

    #[test]
    fn recent_retained_message_is_replayed_at_once_only_if_it_predates_the_subscribe() {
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
