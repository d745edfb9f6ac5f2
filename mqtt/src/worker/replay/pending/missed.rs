//! Sends a subscription a retained write that was routed before it and stored after its replay began.

use spanmq_session::codec::encode_message;
use spanmq_session::{Message, QoS, SubscriptionOptions};
use spanmq_state::Revision;
use spanmq_topic::TopicName;

use super::{COMPARED_MAX, Context, REMEMBERED_MAX, Replay, Replays, Terms};
use crate::ids::MessageIds;
use crate::ports::Retained;
use crate::worker::replay::young::Young;

/// The message that tells a subscriber of a deletion with this date.
pub(crate) fn deletion(topic: TopicName, timestamp_ms: u64, ids: &mut MessageIds) -> Message {
    let empty = crate::worker::sys_topics::message(topic, String::new(), ids);
    Message { timestamp_ms, qos: QoS::AtLeastOnce, ..empty }
}

impl Replay {
    /// For the replay of a missed write whose topic has no value: that deletion.
    pub(super) fn missed_deletion(&self, context: &Context<'_>) -> Option<Retained> {
        let stamp = self.terms.is_missed.then(|| context.source.stamp(&self.filter))??;
        let topic = TopicName::new(self.filter.as_str()).ok()?;
        let message = deletion(topic, stamp.at_ms, &mut MessageIds::new());
        // The lowest ID makes the live copy of the deletion count as at least as new.
        let (message, mut bytes) = (Message { id: Default::default(), ..message }, Vec::new());
        encode_message(&message, context.now, &mut bytes).ok()?;
        let encoded = bytes::Bytes::from(bytes).into();
        Some(Retained {
            topic: message.topic.into(),
            message: encoded,
            expiry_at_ms: None,
            fetched_at: 0,
        })
    }
}

impl Replays {
    /// Schedules a replay of `topic` for the subscription `young`, which sends its value unless the
    /// session has got that meanwhile. Returns whether the replay timer must be set.
    pub(crate) fn add_missed(
        &mut self,
        topic: &str,
        options: SubscriptionOptions,
        young: &Young,
    ) -> bool {
        let (Ok(topic), Some(matched)) = (TopicName::new(topic), options.matched(false)) else {
            return false;
        };
        // A replay that is still running must send neither this value again nor one that it read before.
        let running = self.queue.iter_mut().take(COMPARED_MAX);
        for replay in running.filter(|it| it.is_due && it.filter == young.filter) {
            replay.waiting.remove(topic.as_str());
            if self.early_count < REMEMBERED_MAX && !replay.terms.is_missed {
                self.early_count += usize::from(replay.skip(&topic));
            }
        }
        let (since, no_local) = (young.since, options.no_local);
        let (filter, options) = (young.filter.clone(), matched.for_retained());
        let terms = Terms {
            filter,
            options,
            since,
            no_local,
            is_new: false,
            is_missed: true,
            applied: Revision::MAX,
        };
        self.postponed.insert(topic, terms);
        !std::mem::replace(&mut self.has_timer, true)
    }
}
