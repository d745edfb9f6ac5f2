//! Builds the Kafka record for a message, and selects its partition.

use std::hash::Hasher as _;

use bytes::Bytes;
use data_encoding::HEXUPPER;
use siphasher::sip::SipHasher13;

use crate::config::KafkaOptions;
use crate::reason::ReasonWord;
use crate::sink::delivery::Refusal;
use crate::sink::event::Event;

/// Prefix of the headers that the link sets. User properties with this prefix are dropped, so that
/// a publisher cannot forge a message ID.
const OWN_HEADERS: &str = "spanmq-";
const ID_BYTES: usize = 32;
/// Upper bounds of Kafka's framing overhead: for a record that is alone in its batch, and per
/// header.
const FRAMING_BYTES: (usize, usize) = (96, 10);

pub(super) type MessageId = [u8; 16];

#[derive(Clone, PartialEq, Eq)]
pub struct KafkaRecord {
    pub(super) id: MessageId,
    pub topic: String,
    pub key: Option<Bytes>,
    pub value: Bytes,
    pub headers: Vec<(String, Option<Bytes>)>,
    pub timestamp_ms: i64,
}

impl KafkaRecord {
    /// # Errors
    /// The message cannot be rendered with the templates, or is too large.
    pub fn of(kafka: &KafkaOptions, event: Event<'_>) -> Result<Self, Refusal> {
        let (topic, has_gap) = topic_of(kafka, event);
        // Refuse the message if its Kafka topic is invalid or has an empty placeholder, or if a
        // placeholder selects one of Kafka's internal topics, which begin with `__`.
        if has_gap
            || !KafkaOptions::is_topic(&topic)
            || (topic.starts_with("__") && !kafka.topic.is_fixed())
        {
            let detail = "the name of its Kafka topic would have an empty placeholder, or be reserved or too long";
            return Err(Refusal::new(ReasonWord::MessageUnsendable, detail));
        }
        let message = event.record;
        // The ID, the MQTT topic and the key share one allocation.
        let mut texts =
            String::with_capacity(ID_BYTES + message.topic.len() + message.from.as_str().len());
        HEXUPPER.encode_append(&message.id, &mut texts);
        texts.push_str(&message.topic);
        event.append_line(&kafka.key, |value, out| out.push_str(value), &mut texts);
        let mut key = Bytes::from(texts);
        let own = [
            ("spanmq-id", key.split_to(ID_BYTES)),
            ("spanmq-topic", key.split_to(message.topic.len())),
        ];
        let user = event.user_properties().filter(|(name, _)| !name.starts_with(OWN_HEADERS));
        let mut headers = Vec::from(own.map(|(name, value)| (name.to_owned(), Some(value))));
        headers.extend(user.map(|(name, value)| (name.clone(), Some(value.clone().into()))));
        let record = Self {
            id: message.id,
            topic,
            key: (!kafka.key.parts().is_empty()).then_some(key),
            value: event.body(&kafka.value)?,
            headers,
            timestamp_ms: message.timestamp_ms.max(0),
        };
        let bytes = record.framed_bytes();
        if bytes as u64 > kafka.max_record_bytes.as_bytes() {
            let detail = format!("{bytes} bytes exceed kafka.max_record_bytes");
            return Err(Refusal::new(ReasonWord::KafkaRecordTooLarge, &detail));
        }
        Ok(record)
    }

    /// Hashes the Kafka topic and the key, which together select the partition. Messages with the
    /// same destination succeed and fail together.
    pub fn destination(options: &KafkaOptions, event: Event<'_>) -> u64 {
        let (mut text, _) = topic_of(options, event);
        // A topic's name has no slash.
        text.push('/');
        event.append_line(&options.key, |value, out| out.push_str(value), &mut text);
        let mut hasher = SipHasher13::new();
        hasher.write(text.as_bytes());
        hasher.finish()
    }

    /// The partition that the Java client chooses among `count`, or `None` without a key.
    pub(super) fn partition(&self, count: usize) -> Option<usize> {
        ((murmur2(self.key.as_ref()?) & 0x7fff_ffff) as usize).checked_rem(count)
    }

    /// Upper bound of the record's size in a batch, including framing.
    pub fn framed_bytes(&self) -> usize {
        self.bytes() + FRAMING_BYTES.0 + FRAMING_BYTES.1 * self.headers.len()
    }

    /// Total size of the key, value and headers.
    pub fn bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(name, value)| name.len() + length(value));
        length(&self.key) + self.value.len() + headers.sum::<usize>()
    }
}

/// Returns the name of the Kafka topic, and whether a placeholder in it is empty.
fn topic_of(kafka: &KafkaOptions, event: Event<'_>) -> (String, bool) {
    let allowed = |character| match character {
        '/' => '.',
        other if KafkaOptions::is_topic_char(other) => other,
        _ => '_',
    };
    let mut has_gap = false;
    let topic = event.line(&kafka.topic, |value, out| {
        has_gap |= value.is_empty();
        out.extend(value.chars().map(allowed));
    });
    (topic, has_gap)
}

/// The 32-bit MurmurHash2, with the seed of Kafka's Java client.
fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, tail) = key.as_chunks();
    let mut hash = words.iter().fold(SEED ^ key.len() as u32, |hash, word| {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR)
    });
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}
