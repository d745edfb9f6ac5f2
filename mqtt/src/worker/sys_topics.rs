//! Keeps the last value of each `$SYS` topic, like a retained message that is local to the node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_session::codec::encode_message;
use spanmq_session::{Message, Origin, Properties, ProtocolVersion, Publisher, QoS};
use spanmq_topic::{TopicFilter, TopicName, matches};

use crate::clock::expiry_clock_ms;
use crate::ids::MessageIds;
use crate::ports::Retained;

/// Maximum number of topics whose last value is kept. Further topics are published but not kept.
const TOPICS_MAX: usize = 10_000;

/// The last value of each `$SYS` topic.
pub(crate) struct SysTopics {
    pub(crate) ids: Mutex<MessageIds>,
    last: Mutex<BTreeMap<Arc<str>, Arc<Message>>>,
}

impl Default for SysTopics {
    fn default() -> Self {
        Self { ids: Mutex::new(MessageIds::new()), last: Mutex::default() }
    }
}

impl SysTopics {
    /// The stored `$SYS` values that a new subscription to `filter` receives.
    pub(crate) fn retained(&self, filter: &TopicFilter) -> VecDeque<Retained> {
        if !filter.starts_with("$SYS/") {
            return VecDeque::new();
        }
        let now = spanmq_clock::Instant::now();
        let last = self.last.lock();
        let wanted = last.iter().filter(|(topic, _)| matches(topic, filter));
        let retained = wanted.filter_map(|(topic, message)| {
            let mut bytes = Vec::new();
            encode_message(message, now, &mut bytes).ok()?;
            let message = bytes::Bytes::from(bytes).into();
            Some(Retained { topic: topic.clone(), message, expiry_at_ms: None })
        });
        retained.collect()
    }

    /// Stores the message as its topic's last value. An empty payload removes the topic.
    pub(crate) fn keep(&self, message: &Arc<Message>) {
        let mut last = self.last.lock();
        let topic: Arc<str> = message.topic.as_str().into();
        if message.payload.is_empty() {
            last.remove(&topic);
        } else if last.len() < TOPICS_MAX || last.contains_key(&topic) {
            last.insert(topic, message.clone());
        }
    }
}

pub(crate) fn message(topic: TopicName, value: String, ids: &mut MessageIds) -> Message {
    Message {
        id: ids.next(),
        topic,
        payload: Bytes::from(value),
        qos: QoS::AtMostOnce,
        retain: true,
        properties: Properties::default().into(),
        from: "$SYS".into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: expiry_clock_ms(),
        received: spanmq_clock::Instant::now(),
        origin: Origin::Local,
        repeated: false,
    }
}
