//! Keeps the last value of each `$SYS` topic, like a retained message that is not replicated. A
//! client gets the values of the node to which it is connected, so those of the peers are kept too,
//! for the clients that they relay here.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_session::codec::encode_message;
use spanmq_session::{Message, Origin, Properties, ProtocolVersion, Publisher, QoS};
use spanmq_topic::{TopicFilter, TopicName, matches};

use crate::clock::expiry_clock_ms;
use crate::ids::MessageIds;
use crate::ports::Retained;

/// Maximum number of topics whose last value is kept. Further topics are published but not kept.
const TOPICS_MAX: usize = 10_000;

/// The last values that one node has published below `$SYS/brokers/NODE/`. Peers exchange it as
/// JSON, so the names of the fields must stay.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SysValues {
    /// Changes with each publication. It starts at a random number, to differ after a restart.
    pub(crate) version: u64,
    /// The payload of each topic, and the version at which it was last published.
    topics: BTreeMap<String, (String, u64)>,
}

impl SysValues {
    /// Records a publication. An empty payload removes its topic.
    fn record(&mut self, values: &[(String, String)]) {
        self.version = self.version.wrapping_add(1);
        for (name, payload) in values {
            if payload.is_empty() {
                self.topics.remove(name);
            } else if self.topics.len() < TOPICS_MAX || self.topics.contains_key(name) {
                self.topics.insert(name.clone(), (payload.clone(), self.version));
            }
        }
    }

    /// Replaces the values with newer ones, and returns those that were published in between.
    fn advance(&mut self, newer: Self) -> Vec<(String, String)> {
        let mut older = std::mem::replace(self, newer).topics;
        let new =
            self.topics.iter().filter(|(name, now)| older.remove(*name).as_ref() != Some(now));
        let mut values: Vec<_> = new.map(|(name, now)| (name.clone(), now.0.clone())).collect();
        values.extend(older.into_keys().map(|name| (name, String::new())));
        values
    }
}

/// The values of one node.
#[derive(Default)]
pub(crate) struct NodeTopics {
    pub(crate) values: SysValues,
    /// The same as the messages that were sent, because a replay compares their IDs and times.
    last: BTreeMap<String, Arc<Message>>,
}

impl NodeTopics {
    /// Builds and stores the messages for values that are already recorded.
    fn messages(
        &mut self,
        node: &str,
        values: Vec<(String, String)>,
        ids: &mut MessageIds,
    ) -> Arc<[Arc<Message>]> {
        let messages = values.into_iter().filter_map(|(name, payload)| {
            let topic = TopicName::new(format!("$SYS/brokers/{node}/{name}")).ok()?;
            let message = Arc::new(message(topic, payload, ids));
            if self.values.topics.contains_key(&name) {
                self.last.insert(name, message.clone());
            } else {
                self.last.remove(&name);
            }
            Some(message)
        });
        messages.collect()
    }
}

/// The `$SYS` values of this node and its peers.
pub(crate) struct SysTopics {
    name: Arc<str>,
    ids: MessageIds,
    pub(crate) own: NodeTopics,
    /// By node name.
    pub(crate) peers: BTreeMap<Arc<str>, NodeTopics>,
}

impl SysTopics {
    pub(crate) fn new(name: Arc<str>) -> Self {
        let mut own = NodeTopics::default();
        own.values.version = rand::random();
        Self { name, ids: MessageIds::new(), own, peers: BTreeMap::new() }
    }

    /// The stored values for a new subscription to `filter`, by a client that is connected to `node`.
    pub(crate) fn retained(
        &self,
        node: Option<&Arc<str>>,
        filter: &TopicFilter,
    ) -> VecDeque<Retained> {
        let topics = match node {
            Some(node) if *node != self.name => self.peers.get(node),
            _ => Some(&self.own),
        };
        let (all, now) =
            (topics.into_iter().flat_map(|it| it.last.values()), spanmq_clock::Instant::now());
        let retained = all.filter(|it| matches(&it.topic, filter)).filter_map(|message| {
            let (topic, mut bytes) = (message.topic.clone().into(), Vec::new());
            encode_message(message, now, &mut bytes).ok()?;
            Some(Retained {
                topic,
                message: Bytes::from(bytes).into(),
                expiry_at_ms: None,
                fetched_at: 0,
            })
        });
        retained.collect()
    }

    /// Stores new values of this node, and returns the messages to send.
    pub(crate) fn publish(&mut self, values: Vec<(String, String)>) -> Arc<[Arc<Message>]> {
        self.own.values.record(&values);
        self.own.messages(&self.name, values, &mut self.ids)
    }

    /// Stores all values of a peer, and returns the messages to send for the new ones.
    pub(crate) fn publish_of(&mut self, peer: &Arc<str>, values: SysValues) -> Arc<[Arc<Message>]> {
        let topics = self.peers.entry(peer.clone()).or_default();
        let new = topics.values.advance(values);
        topics.messages(peer, new, &mut self.ids)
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
        link_wait_s: 0,
        repeated: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(all: &[(&str, &str)]) -> Vec<(String, String)> {
        all.iter().map(|&(name, payload)| (name.into(), payload.into())).collect()
    }

    #[test]
    fn peer_repeats_each_publication_and_removal_once() {
        let (mut own, mut copy) = (SysValues::default(), SysValues::default());
        for published in [&[("a", "1"), ("b", "1")][..], &[("a", "1")], &[("b", "")], &[]] {
            own.record(&values(published));
            assert_eq!(copy.advance(own.clone()), values(published));
        }
        assert_eq!(serde_json::to_string(&own).unwrap(), r#"{"version":4,"topics":{"a":["1",2]}}"#);
    }

    #[test]
    fn relayed_client_gets_the_values_of_the_node_that_it_is_connected_to() {
        let (mut sys, filter) = (SysTopics::new("n1".into()), "$SYS/#".parse().unwrap());
        sys.publish(values(&[("a", "1")]));
        assert!(sys.retained(Some(&"n2".into()), &filter).is_empty());
        let mut of_peer = SysValues::default();
        of_peer.record(&values(&[("b", "1")]));
        sys.publish_of(&"n2".into(), of_peer);
        for (node, topic) in [("n1", "$SYS/brokers/n1/a"), ("n2", "$SYS/brokers/n2/b")] {
            let retained = sys.retained(Some(&node.into()), &filter);
            assert_eq!(Vec::from_iter(retained.iter().map(|it| &*it.topic)), [topic]);
        }
    }
}
