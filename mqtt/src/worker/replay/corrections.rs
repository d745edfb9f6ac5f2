//! Remembers the corrections that a session has queued, because the live messages of their values may
//! still be on their way (decision 30). Does no I/O.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_session::MessageId;
use spanmq_topic::TopicName;

/// How long a correction waits for the live message of its value.
pub(crate) const REMEMBERED_FOR: Duration = Duration::from_secs(20);
/// Maximum number of corrections that one home on one worker adds in that time.
const QUOTA: u32 = 100_000;

/// The topics on which a session's last retained value is a correction. It moves with its session, and
/// is allocated only while it is needed.
#[derive(Debug, Default)]
pub(crate) struct Corrections {
    /// The ID of each value's live message, and when it is forgotten.
    by_topic: HashMap<TopicName, (MessageId, Instant)>,
}

impl Corrections {
    pub(crate) fn add(&mut self, now: Instant, topic: TopicName, live_id: MessageId) {
        self.by_topic.insert(topic, (live_id, now + REMEMBERED_FOR));
    }

    /// The ID of the live message whose value the session has got last on `topic`, as a correction.
    pub(crate) fn live_id(&self, topic: &str) -> Option<MessageId> {
        self.by_topic.get(topic).map(|(id, _)| *id)
    }

    /// Like [`Self::live_id`], but forgets it, because another retained message of the topic has come.
    pub(crate) fn take(&mut self, topic: &str) -> Option<MessageId> {
        self.by_topic.remove(topic).map(|(id, _)| id)
    }

    /// Forgets the old corrections. Returns whether any remain.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        self.by_topic.retain(|_, (_, until)| now < *until);
        !self.by_topic.is_empty()
    }
}

/// Limits the memory of all [`Corrections`] together.
#[derive(Debug, Default)]
pub(super) struct Quota {
    used: u32,
    renewed_at: Option<Instant>,
}

impl Quota {
    /// Whether one more correction may be remembered.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        if self.renewed_at.is_none_or(|at| now >= at + REMEMBERED_FOR) {
            *self = Self { used: 0, renewed_at: Some(now) };
        }
        self.used = self.used.saturating_add(1);
        self.used <= QUOTA
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn correction_is_remembered_until_the_next_value_of_its_topic_or_its_expiry() {
        let (now, id, mut all) = (Instant::now(), MessageId([1; 16]), Corrections::default());
        all.add(now, TopicName::new("a").unwrap(), id);
        all.add(now, TopicName::new("b").unwrap(), id);
        all.add(now + REMEMBERED_FOR, TopicName::new("c").unwrap(), id);
        assert_eq!([all.take("a"), all.take("a"), all.live_id("b")], [Some(id), None, Some(id)]);
        assert!(all.expire(now + REMEMBERED_FOR));
        assert_eq!([all.live_id("b"), all.live_id("c")], [None, Some(id)]);
        assert!(!all.expire(now + 2 * REMEMBERED_FOR));
    }

    #[test]
    fn used_up_quota_is_renewed_when_its_corrections_have_expired() {
        let (now, mut quota) = (Instant::now(), Quota::default());
        assert!((0..QUOTA).all(|_| quota.take(now)));
        assert!(!quota.take(now + REMEMBERED_FOR / 2));
        assert!(quota.take(now + REMEMBERED_FOR));
    }
}
