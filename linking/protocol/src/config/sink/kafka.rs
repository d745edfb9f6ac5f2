//! Settings of a Kafka sink: the `kafka` section.

use serde_json::{Value, json};

use super::body::{Body, checked, read_timeout};
use crate::config::fields::Fields;
use crate::config::{ByteSize, Span};
use crate::template::Template;

const ACKS: [(&str, bool); 2] = [("all", true), ("1", false)];
const COMPRESSIONS: [(&str, KafkaCompression); 4] = [
    ("none", KafkaCompression::None),
    ("gzip", KafkaCompression::Gzip),
    ("snappy", KafkaCompression::Snappy),
    ("lz4", KafkaCompression::Lz4),
];
const MECHANISMS: [(&str, Sasl); 3] = [
    ("plain", Sasl::Plain),
    ("scram-sha-256", Sasl::ScramSha256),
    ("scram-sha-512", Sasl::ScramSha512),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaOptions {
    pub topic: Template,
    /// Template of the record key. If empty, records have no key. Default: the client ID.
    pub key: Template,
    /// Template of the record value. Default: the payload.
    pub value: Body,
    /// Whether to use `acks = all` and an idempotent producer. Default: true.
    pub waits_for_replicas: bool,
    /// The compression codec for record batches. Default: none.
    pub compression: KafkaCompression,
    /// The SASL mechanism used with `username` and `password`. Default: PLAIN.
    pub sasl: Sasl,
    /// Maximum size of one record, and of the batch for one partition. Default: 1 MiB.
    pub max_record_bytes: ByteSize,
    /// Time to wait for the acknowledgement of a record. Default: 15 s.
    pub timeout: Span,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaCompression {
    None,
    Gzip,
    Snappy,
    Lz4,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sasl {
    Plain,
    ScramSha256,
    ScramSha512,
}

impl KafkaOptions {
    /// Whether a character may be part of a topic's name.
    pub fn is_topic_char(character: char) -> bool {
        character.is_ascii_alphanumeric() || "._-".contains(character)
    }

    /// Whether Kafka allows a topic of this name.
    pub fn is_topic(name: &str) -> bool {
        (1..=249).contains(&name.len())
            && ![".", ".."].contains(&name)
            && name.chars().all(Self::is_topic_char)
    }

    pub(super) fn read(fields: &mut Fields<'_, '_>) -> Option<Self> {
        let topic = Template::line(&fields.text("topic").unwrap_or_default()).and_then(|topic| {
            let advice = "Name a Kafka topic: up to 249 letters, digits, dots, underscores and hyphens, or placeholders.";
            Self::is_topic(&topic.filled(|_| "x")).then_some(topic).ok_or(advice.to_owned())
        });
        let topic = checked(fields, "topic", topic);
        let key = Template::line(&fields.text("key").unwrap_or("${clientid}".to_owned()));
        let (key, value) = (checked(fields, "key", key), Body::read(fields, "value", "${payload}"));
        let size = |text: &str| {
            ByteSize::parse(text).filter(|it| (1 << 10..=32 << 20).contains(&it.as_bytes()))
        };
        let max_record_bytes = fields.advised("max_record_bytes", size, "Use 1KB to 32MB.");
        Some(Self {
            waits_for_replicas: fields.word("acks", &ACKS).unwrap_or(true),
            compression: fields
                .word("compression", &COMPRESSIONS)
                .unwrap_or(KafkaCompression::None),
            sasl: fields.word("sasl", &MECHANISMS).unwrap_or(Sasl::Plain),
            max_record_bytes: max_record_bytes.unwrap_or_else(|| ByteSize::from_bytes(1 << 20)),
            timeout: read_timeout(fields),
            topic: topic?,
            key: key?,
            value: value?,
        })
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "topic": self.topic.as_text(),
            "key": self.key.as_text(),
            "value": self.value.template.as_text(),
            "payload_encoding": self.value.encoding(),
            "acks": word(&ACKS, &self.waits_for_replicas),
            "compression": word(&COMPRESSIONS, &self.compression),
            "sasl": word(&MECHANISMS, &self.sasl),
            "max_record_bytes": self.max_record_bytes.as_text(),
            "timeout": self.timeout.as_text(),
        })
    }
}

fn word<T: PartialEq>(words: &[(&'static str, T)], meaning: &T) -> Option<&'static str> {
    words.iter().find(|(_, known)| known == meaning).map(|(word, _)| *word)
}
