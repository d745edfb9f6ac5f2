//! Counts waiting messages by topic, in bounded memory.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spanmq_api_model::{WaitingTopic, WaitingTopics};

use super::source::Found;

/// A node keeps this many topics apart, or as many as fit into this size. Messages of further topics
/// are only counted.
const TOPICS_MAX: usize = 10_000;
const TOPIC_BYTES_MAX: usize = 1 << 20;

/// The summary of one node, or of several.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    topics: BTreeMap<String, Totals>,
    topic_bytes: usize,
    /// All examined messages, and their payloads.
    pub(super) examined: usize,
    payload_bytes: u64,
    too_many_topics: bool,
    pub(super) count: usize,
    pub(super) is_partial: bool,
    /// The epoch of a session.
    pub(crate) epoch: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Totals {
    messages: usize,
    payload_bytes: u64,
    oldest_age_ms: u64,
    newest_age_ms: u64,
}

impl Totals {
    fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.payload_bytes += other.payload_bytes;
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
        self.newest_age_ms = self.newest_age_ms.min(other.newest_age_ms);
    }
}

/// The first `levels` of a topic, followed by `/#` if it has more.
fn group(topic: &str, levels: Option<usize>) -> Cow<'_, str> {
    let end = levels.and_then(|levels| topic.match_indices('/').nth(levels.saturating_sub(1)));
    end.map_or(Cow::Borrowed(topic), |(end, _)| Cow::Owned(format!("{}/#", &topic[..end])))
}

impl Tally {
    pub(super) fn add(&mut self, message: &Found, levels: Option<usize>) {
        let (payload_bytes, age_ms) = (message.payload_bytes as u64, message.age_ms);
        let one =
            Totals { messages: 1, payload_bytes, oldest_age_ms: age_ms, newest_age_ms: age_ms };
        self.examined += 1;
        self.payload_bytes += payload_bytes;
        let topic = group(&message.topic, levels);
        if let Some(totals) = self.topics.get_mut(&*topic) {
            totals.add(one);
        } else if self.topics.len() < TOPICS_MAX && self.topic_bytes < TOPIC_BYTES_MAX {
            self.topic_bytes += topic.len();
            self.topics.insert(topic.into_owned(), one);
        } else {
            self.too_many_topics = true;
        }
    }

    /// Adds the summary of another node.
    pub(crate) fn merge(mut self, other: Self) -> Self {
        for (topic, totals) in other.topics {
            self.topics.entry(topic).and_modify(|known| known.add(totals)).or_insert(totals);
        }
        self.examined += other.examined;
        self.payload_bytes += other.payload_bytes;
        self.count += other.count;
        self.too_many_topics |= other.too_many_topics;
        self.is_partial |= other.is_partial;
        self
    }

    /// The REST form, with the `limit` topics that have the most messages.
    pub(crate) fn view(self, limit: usize, unreachable: Vec<String>) -> WaitingTopics {
        let row = |(topic, totals): (String, Totals)| {
            let Totals { messages, payload_bytes, oldest_age_ms, newest_age_ms } = totals;
            WaitingTopic { topic, messages, payload_bytes, oldest_age_ms, newest_age_ms }
        };
        let mut data = Vec::from_iter(self.topics.into_iter().map(row));
        data.sort_by_key(|row| std::cmp::Reverse(row.messages));
        data.truncate(limit);
        let messages: usize = data.iter().map(|row| row.messages).sum();
        let payload_bytes: u64 = data.iter().map(|row| row.payload_bytes).sum();
        WaitingTopics {
            data,
            other_messages: self.examined - messages,
            other_payload_bytes: self.payload_bytes - payload_bytes,
            too_many_topics: self.too_many_topics,
            count: self.count,
            examined: self.examined,
            complete: !self.is_partial && unreachable.is_empty(),
            unreachable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(topics: impl IntoIterator<Item = impl Into<String>>, levels: Option<usize>) -> Tally {
        let mut tally = Tally::default();
        for (age_ms, topic) in (1..).zip(topics) {
            let topic = topic.into();
            tally.add(&Found { topic, payload_bytes: 10, age_ms, ..Found::default() }, levels);
        }
        tally
    }

    #[test]
    fn waiting_topics_are_grouped_by_their_first_levels() {
        let groups = ["a", "a/b", "a/b/c", "/ü/", "a/b/"].map(|topic| group(topic, Some(2)));
        assert_eq!(groups, ["a", "a/b", "a/b/#", "/ü/#", "a/b/#"]);
        assert_eq!(group("a/b/c", None), "a/b/c");
    }

    #[test]
    fn waiting_topics_of_two_nodes_add_up_and_the_rest_is_counted() {
        let (first, second) =
            (tally(["a/1", "b/1"], Some(1)), tally(["c", "c", "b/2", "b/3"], Some(1)));
        let view = first.merge(Tally { is_partial: true, ..second }).view(1, Vec::new());
        let topic = "b/#".to_owned();
        let most = WaitingTopic {
            topic,
            messages: 3,
            payload_bytes: 30,
            oldest_age_ms: 4,
            newest_age_ms: 2,
        };
        assert_eq!(view.data, [most]);
        assert_eq!((view.examined, view.other_messages, view.other_payload_bytes), (6, 3, 30));
        assert!(!view.complete && !view.too_many_topics);
    }

    #[test]
    fn waiting_topics_beyond_the_limits_take_no_memory() {
        let many = tally((0..TOPICS_MAX + 5).chain([0]).map(|it| it.to_string()), None);
        let view = many.view(usize::MAX, Vec::new());
        assert_eq!(
            (view.data.len(), view.data[0].messages, view.other_messages),
            (TOPICS_MAX, 2, 5)
        );
        assert!(view.too_many_topics);
        let long = tally((0..100).map(|it| format!("{it:060000}")), None);
        assert!(long.topics.len() < 20 && long.examined == 100);
    }
}
