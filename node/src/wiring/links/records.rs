//! Converts between the broker's messages and the records sent over a link.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_link_protocol::message::{
    MessageProperties, MessageRecord, Publisher as LinkPublisher, Qos, Sender,
};
use spanmq_session::{Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS};
use spanmq_topic::{Charset, TopicName};

/// Converts a broker message into a link record (W-54).
pub(crate) fn to_record(message: &Message) -> MessageRecord {
    let properties = &message.properties;
    MessageRecord {
        id: message.id.0,
        qos: match message.qos {
            QoS::AtMostOnce => Qos::AtMostOnce,
            QoS::AtLeastOnce => Qos::AtLeastOnce,
            QoS::ExactlyOnce => Qos::ExactlyOnce,
        },
        from: Sender::Client(message.from.clone()),
        retain: message.retain,
        dup: false,
        topic: message.topic.clone().into(),
        payload: message.payload.clone(),
        timestamp_ms: i64::try_from(message.timestamp_ms).unwrap_or(i64::MAX),
        publisher: LinkPublisher {
            username: message.publisher.username.clone(),
            address: message.publisher.peer,
            protocol_version: Some(match message.publisher.version {
                ProtocolVersion::V31 => 3,
                ProtocolVersion::V311 => 4,
                ProtocolVersion::V5 => 5,
            }),
            client_attrs: std::collections::BTreeMap::new(),
        },
        properties: MessageProperties {
            payload_format_indicator: properties.payload_is_utf8.map(u8::from),
            message_expiry_interval_s: properties.message_expiry,
            content_type: properties.content_type.as_deref().map(str::to_owned),
            response_topic: properties.response_topic.as_deref().map(str::to_owned),
            correlation_data: properties.correlation_data.clone(),
            user_properties: properties
                .user
                .iter()
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
        },
    }
}

/// Like [`to_record`], for a message that is being published. Its expiry counts from its receipt, even
/// if it is retained and has an earlier date.
pub(crate) fn to_live_record(message: &Message) -> MessageRecord {
    let mut record = to_record(message);
    if let Some(deadline) = message.retain.then(|| message.deadline()).flatten() {
        let left_ms = (deadline - Instant::now()).as_millis() as u64;
        expire_at(&mut record, spanmq_clock::expiry_clock_ms() + left_ms);
    }
    record
}

/// Extends a record's expiry interval, which counts from its timestamp, so that it ends at `at_ms`.
pub(crate) fn expire_at(record: &mut MessageRecord, at_ms: u64) {
    let missing_s = record.ends_ms().map_or(0, |ends_ms| at_ms.saturating_sub(ends_ms) / 1_000);
    if let Some(seconds) = &mut record.properties.message_expiry_interval_s {
        *seconds = seconds.saturating_add(u32::try_from(missing_s).unwrap_or(u32::MAX));
    }
}

/// Converts a record received over `link` into a broker message. Returns `None` if its topic is
/// invalid. An invalid property is left out.
///
/// Expiry counts from the publisher's timestamp, measured against our clock (W-43). The wait in a
/// session counts from now.
/// `now_ms` and `now` are the time of receipt, in Unix milliseconds and as an instant.
pub(crate) fn to_message(
    link: Arc<str>,
    record: MessageRecord,
    (now_ms, now): (u64, Instant),
    charset: Charset,
) -> Option<Message> {
    let topic = TopicName::new(record.topic).ok()?;
    let timestamp_ms = u64::try_from(record.timestamp_ms).unwrap_or(0);
    let age = std::time::Duration::from_millis(now_ms.saturating_sub(timestamp_ms));
    let received = now.checked_sub(age).unwrap_or(now);
    let properties = record.properties;
    let mut message = Message {
        id: MessageId(record.id),
        topic,
        payload: record.payload,
        qos: match record.qos {
            Qos::AtMostOnce => QoS::AtMostOnce,
            Qos::AtLeastOnce => QoS::AtLeastOnce,
            Qos::ExactlyOnce => QoS::ExactlyOnce,
        },
        retain: record.retain,
        properties: Properties {
            payload_is_utf8: properties.payload_format_indicator.map(|value| value == 1),
            message_expiry: properties.message_expiry_interval_s,
            content_type: properties.content_type.map(String::into_boxed_str),
            response_topic: properties.response_topic.map(String::into_boxed_str),
            correlation_data: properties.correlation_data,
            user: properties
                .user_properties
                .into_iter()
                .map(|(key, value)| (key.into_boxed_str(), value.into_boxed_str()))
                .collect(),
        }
        .into(),
        from: match record.from {
            Sender::Client(text) | Sender::Internal(text) => text,
        },
        publisher: Publisher {
            username: record.publisher.username,
            peer: record.publisher.address,
            version: match record.publisher.protocol_version {
                Some(3) => ProtocolVersion::V31,
                Some(4) => ProtocolVersion::V311,
                _ => ProtocolVersion::V5,
            },
        },
        timestamp_ms,
        received,
        origin: Origin::Link(link),
        link_wait_s: u32::try_from(now.saturating_duration_since(received).as_secs())
            .unwrap_or(u32::MAX),
        repeated: false,
    };
    message.conform(charset).ok()?;
    Some(message)
}

/// Builds this cluster's response to a remote's link control request. The response is published
/// like any other message (W-2).
pub(crate) fn answer(
    topic: &str,
    correlation_data: bytes::Bytes,
    payload: bytes::Bytes,
    node: &str,
) -> Option<Message> {
    Some(Message {
        id: MessageId(rand::random()),
        topic: TopicName::new(topic).ok()?,
        payload,
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Properties {
            correlation_data: Some(correlation_data),
            ..Properties::default()
        }
        .into(),
        from: node.into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: spanmq_clock::expiry_clock_ms(),
        received: Instant::now(),
        origin: Origin::Local,
        link_wait_s: 0,
        repeated: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(record: MessageRecord, charset: Charset) -> Option<Message> {
        let now = (spanmq_clock::expiry_clock_ms(), Instant::now());
        to_message("eu-west".into(), record, now, charset)
    }

    // [MQTT-3.3.2-14]
    #[test]
    fn message_from_a_link_loses_only_its_invalid_properties() {
        let mut record = to_record(&answer("t", "c".into(), "p".into(), "n1@h").unwrap());
        record.properties.response_topic = Some(String::new());
        record.properties.user_properties =
            ["a\0", "b\n", "c"].map(|it| ("k".into(), it.into())).into();
        for (charset, kept) in [(Charset::Standard, &["b\n", "c"][..]), (Charset::Strict, &["c"])] {
            let properties = received(record.clone(), charset).unwrap().properties;
            assert!(properties.response_topic.is_none() && properties.correlation_data.is_some());
            assert_eq!(Vec::from_iter(properties.user.iter().map(|it| &*it.1)), kept);
        }
    }

    #[test]
    fn expiry_of_a_backdated_will_counts_from_its_publication() {
        let mut will = answer("t/1", "c".into(), "p".into(), "n1@h").unwrap();
        (will.retain, will.timestamp_ms) = (true, will.timestamp_ms - 130_500);
        will.properties.message_expiry = Some(60);
        assert_eq!(to_live_record(&will).properties.message_expiry_interval_s, Some(190));
    }

    #[test]
    fn message_survives_the_round_trip_through_a_link_record() {
        let mut message = answer("t/1", "c".into(), "p".into(), "n1@h").unwrap();
        message.properties.user = vec![("k".into(), "1".into()), ("k".into(), "2".into())];
        message.properties.message_expiry = Some(60);
        let record = to_record(&message);
        let back = received(record, Charset::Standard).unwrap();
        assert_eq!(back.origin, Origin::Link("eu-west".into()));
        let (origin, received, link_wait_s) =
            (back.origin.clone(), back.received, back.link_wait_s);
        assert_eq!(back, Message { origin, received, link_wait_s, ..message });
    }

    #[test]
    fn buffered_record_arrives_now_but_expires_from_its_timestamp() {
        const DAY: std::time::Duration = std::time::Duration::from_secs(86_400);
        let mut record = to_record(&answer("t", "c".into(), "p".into(), "n1@h").unwrap());
        (record.timestamp_ms, record.properties.message_expiry_interval_s) =
            (1_000, Some(32 * 86_400));
        let now = (1_000 + 31 * 86_400_000, Instant::now());
        let message = to_message("eu-west".into(), record, now, Charset::Standard).unwrap();
        assert_eq!((message.arrived(), message.deadline()), (now.1, Some(now.1 + DAY)));
    }
}
