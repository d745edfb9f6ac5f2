//! The settings of a sink: a link with `protocol = http` or `kafka`, which only sends.

mod body;
mod http;
mod kafka;

use serde_json::{Map, Value, json};

pub use self::body::Body;
pub use self::http::{BatchFormat, HttpOptions};
pub use self::kafka::{KafkaCompression, KafkaOptions, Sasl};
use super::fields::Fields;
use super::protocol::Protocol;
use super::{Secret, Servers, TopicList, ValidationError};
use crate::topics::{CLIENT_EVENTS, Direction, may_cross};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sink {
    /// Topic filters of the messages to send. Client events are selected by their `$events/`
    /// topics.
    pub send: TopicList,
    /// The topic on which messages that the receiver refuses are published.
    pub dead_letter_topic: Option<String>,
    pub receiver: Receiver,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Receiver {
    Http(HttpOptions),
    Kafka(KafkaOptions),
}

impl Sink {
    /// Reads the sink settings. Returns `None` for other protocols, or if the settings are invalid.
    pub(super) fn read(
        fields: &mut Fields<'_, '_>,
        protocol: Protocol,
        server: Option<&Servers>,
    ) -> Option<Self> {
        let owners = [
            ("http", protocol == Protocol::Http, "http"),
            ("kafka", protocol == Protocol::Kafka, "kafka"),
            ("dead_letter_topic", protocol.is_sink(), "http or kafka"),
        ];
        for (name, is_allowed, owner) in owners {
            if fields.value(name).is_some() && !is_allowed {
                let advice = format!("Set protocol = {owner}, or remove {name}.");
                fields.fail(name, ValidationError::advised("requires_other_protocol", &advice));
            }
        }
        let receiver = match protocol {
            Protocol::Link | Protocol::Mqtt => return None,
            Protocol::Http => HttpOptions::read(fields, server).map(Receiver::Http),
            Protocol::Kafka => fields.section("kafka", KafkaOptions::read).map(Receiver::Kafka),
        };
        let is_name =
            |text: &&str| spanmq_topic::check_name(text).is_ok() && !text.starts_with('$');
        let dead_letter_topic = fields.advised(
            "dead_letter_topic",
            |text| Some(text).filter(is_name).map(str::to_owned),
            "Use a topic without wildcards that does not begin with $, such as dead-letters/hook.",
        );
        Some(Self { send: read_send(fields)?, dead_letter_topic, receiver: receiver? })
    }

    /// Adds the sink's fields to a link's JSON object. `show` renders a secret.
    pub(super) fn render(&self, out: &mut Map<String, Value>, show: &dyn Fn(&Secret) -> Value) {
        let (protocol, section) = match &self.receiver {
            Receiver::Http(http) => ("http", http.to_json(show)),
            Receiver::Kafka(kafka) => ("kafka", kafka.to_json()),
        };
        out.insert("protocol".into(), json!(protocol));
        out.extend(
            self.dead_letter_topic.as_ref().map(|it| ("dead_letter_topic".into(), json!(it))),
        );
        out.insert(protocol.into(), section);
    }
}

fn read_send(fields: &mut Fields<'_, '_>) -> Option<TopicList> {
    let texts = fields.texts("send").unwrap_or_default();
    let send = TopicList::new(&texts).map_err(|error| fields.fail("send", error)).ok()?;
    let is_sent = |filter: &spanmq_topic::TopicFilter| {
        may_cross(filter, Direction::Out) || CLIENT_EVENTS.iter().any(|event| filter.matches(event))
    };
    let (reason, advice) = match send.iter().find(|filter| !is_sent(filter)) {
        None if !texts.is_empty() => return Some(send.clone()),
        None => ("required_field", "Name the topic filters whose messages are sent.".to_owned()),
        Some(filter) => {
            let events = CLIENT_EVENTS.join(" and ");
            ("reserved_topic", format!("Remove {filter}. The client events are {events}."))
        }
    };
    fields.fail("send", ValidationError::advised(reason, &advice));
    None
}
