//! The compact message format between two SpanMQ clusters: the field values of W-54 without their
//! names. The Erlang term format repeats every field name in every message, which costs time to
//! compress, decompress and parse.
//!
//! It is sent only to a receiver that announces support in its CONNACK ([`COMPACT_OFFER`]).

use super::{MessageError, MessageProperties, MessageRecord, Publisher, Qos, Received, Sender};
use bytes::Bytes;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// CONNACK user property by which the receiver of a forwarding connection announces support for the
/// compact format.
pub const COMPACT_OFFER: (&str, &str) = ("spanmq-link-message", "1");

/// First byte of a compact message, which is also its format version. An Erlang term begins with
/// 131.
const FORM: u8 = 1;
/// Decoding limit for the fields before the payload; enough for those of one MQTT packet.
const HEAD_BYTES_MAX: usize = 2 * 1024 * 1024;

const RETAIN: u8 = 0b0100;
const DUP: u8 = 0b1000;

/// All fields of a message except the ID, which precedes them, and the payload, which follows them.
#[derive(Serialize, Deserialize)]
struct Head<'a> {
    timestamp_ms: i64,
    /// QoS in the lowest two bits, then [`RETAIN`] and [`DUP`].
    flags: u8,
    from: &'a str,
    topic: &'a str,
    #[serde(borrow)]
    username: Option<&'a str>,
    address: Option<SocketAddr>,
    protocol_version: Option<u8>,
    #[serde(borrow)]
    client_attrs: Pairs<'a>,
    #[serde(borrow)]
    properties: Option<Properties<'a>>,
}

#[derive(Serialize, Deserialize)]
struct Properties<'a> {
    payload_format_indicator: Option<u8>,
    message_expiry_interval_s: Option<u32>,
    #[serde(borrow)]
    content_type: Option<&'a str>,
    #[serde(borrow)]
    response_topic: Option<&'a str>,
    #[serde(borrow)]
    correlation_data: Option<&'a [u8]>,
    #[serde(borrow)]
    user: Pairs<'a>,
}

/// An ordered list of name-value pairs.
#[derive(Serialize)]
struct Pairs<'a>(Vec<(&'a str, &'a str)>);

impl<'de: 'a, 'a> Deserialize<'de> for Pairs<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        /// A serde visitor that grows its vector as elements arrive, instead of allocating the
        /// length that the input claims (K2).
        struct Growing;
        impl<'de> Visitor<'de> for Growing {
            type Value = Pairs<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("pairs of texts")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut pairs: A) -> Result<Pairs<'de>, A::Error> {
                let mut all = Vec::new();
                while let Some(pair) = pairs.next_element()? {
                    all.push(pair);
                }
                Ok(Pairs(all))
            }
        }
        from.deserialize_seq(Growing)
    }
}

fn borrowed<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> Pairs<'a> {
    Pairs(pairs.map(|(key, value)| (key.as_str(), value.as_str())).collect())
}

fn owned<C: Default + FromIterator<(String, String)>>(Pairs(pairs): &Pairs<'_>) -> C {
    // Most lists are empty, and collecting even those into a map is slow.
    if pairs.is_empty() {
        return C::default();
    }
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

impl MessageRecord {
    /// Encodes the message in the compact format. For `share_client_address`, see
    /// [`MessageRecord::encode`].
    pub fn encode_compact(&self, share_client_address: bool) -> Bytes {
        let mut out = Vec::with_capacity(self.compact_size_hint());
        self.encode_compact_into(share_client_address, &mut out);
        out.into()
    }

    /// Estimated size of the compact encoding. Unusually large properties may exceed it.
    pub fn compact_size_hint(&self) -> usize {
        let texts = self.topic.len().saturating_add(self.from.as_str().len());
        self.payload.len().saturating_add(texts).saturating_add(96)
    }

    /// Like [`MessageRecord::encode_compact`], but appends to `out`.
    pub fn encode_compact_into(&self, share_client_address: bool, out: &mut Vec<u8>) {
        let properties = &self.properties;
        let head = Head {
            timestamp_ms: self.timestamp_ms,
            flags: self.qos.as_u8()
                | if self.retain { RETAIN } else { 0 }
                | if self.dup { DUP } else { 0 },
            from: self.from.as_str(),
            topic: &self.topic,
            username: self.publisher.username.as_deref(),
            address: self.publisher.address.filter(|_| share_client_address),
            protocol_version: self.publisher.protocol_version,
            client_attrs: borrowed(self.publisher.client_attrs.iter()),
            properties: (*properties != MessageProperties::default()).then(|| Properties {
                payload_format_indicator: properties.payload_format_indicator,
                message_expiry_interval_s: properties.message_expiry_interval_s,
                content_type: properties.content_type.as_deref(),
                response_topic: properties.response_topic.as_deref(),
                correlation_data: properties.correlation_data.as_deref(),
                user: borrowed(properties.user_properties.iter().map(|(key, value)| (key, value))),
            }),
        };
        let begin = out.len();
        out.push(FORM);
        out.extend_from_slice(&self.id);
        match bincode::serde::encode_into_writer(&head, Append(out), bincode::config::standard()) {
            Ok(()) => out.extend_from_slice(&self.payload),
            // Fall back to the Erlang term format on an error, although none is expected for these
            // fields.
            Err(_) => {
                out.truncate(begin);
                out.extend_from_slice(&self.encode_compressed(share_client_address));
            }
        }
    }
}

/// Lets bincode append to a vector. Unlike `std::io::Write`, this is inlined for each small field.
struct Append<'a>(&'a mut Vec<u8>);

impl bincode::enc::write::Writer for Append<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Whether a payload has the compact form.
pub fn is_compact(payload: &[u8]) -> bool {
    payload.first() == Some(&FORM)
}

/// The topic of a compact message, which is read without copying anything.
pub fn compact_topic(payload: &[u8]) -> Option<&str> {
    let body = payload.get(1 + 16..).filter(|_| is_compact(payload))?;
    let config = bincode::config::standard().with_limit::<HEAD_BYTES_MAX>();
    let (head, _): (Head<'_>, usize) =
        bincode::serde::borrow_decode_from_slice(body, config).ok()?;
    Some(head.topic)
}

/// Converts a compact message to Erlang terms, for a remote that supports only those. Returns
/// `None` if the payload is not a valid compact message.
pub fn in_terms(payload: &Bytes) -> Option<Bytes> {
    let received =
        is_compact(payload).then(|| decode(payload, &mut LastTexts::default()).ok())??;
    // Pass `true` to keep any publisher address: if it must not be shared, the compact encoding has
    // already omitted it.
    Some(received.message.encode_compressed(true))
}

/// The strings of the previously decoded message. Decoding the next message reuses their
/// allocations where its strings are equal.
#[derive(Debug, Default)]
pub struct LastTexts {
    from: Option<Arc<str>>,
    topic: Option<Arc<str>>,
    username: Option<Arc<str>>,
}

fn shared(last: &mut Option<Arc<str>>, text: &str) -> Arc<str> {
    match last {
        Some(last) if **last == *text => last.clone(),
        _ => last.insert(text.into()).clone(),
    }
}

pub(super) fn decode(
    payload: &Bytes,
    last: &mut LastTexts,
) -> Result<Received<MessageRecord>, MessageError> {
    const BAD: MessageError = MessageError::BadField("compact form");
    let body = payload.get(1..).unwrap_or_default();
    let (id, body) = body.split_first_chunk::<16>().ok_or(BAD)?;
    let config = bincode::config::standard().with_limit::<HEAD_BYTES_MAX>();
    let (head, used): (Head<'_>, usize) =
        bincode::serde::borrow_decode_from_slice(body, config).map_err(|_| BAD)?;
    let properties =
        head.properties.map_or_else(MessageProperties::default, |properties| MessageProperties {
            payload_format_indicator: properties.payload_format_indicator,
            message_expiry_interval_s: properties.message_expiry_interval_s,
            content_type: properties.content_type.map(str::to_owned),
            response_topic: properties.response_topic.map(str::to_owned),
            correlation_data: properties.correlation_data.map(|data| payload.slice_ref(data)),
            user_properties: owned(&properties.user),
        });
    let message = MessageRecord {
        id: *id,
        qos: Qos::from_int((head.flags & 0b11).into()).ok_or(BAD)?,
        from: Sender::Client(shared(&mut last.from, head.from)),
        retain: head.flags & RETAIN != 0,
        dup: head.flags & DUP != 0,
        topic: shared(&mut last.topic, head.topic),
        payload: payload.slice_ref(body.get(used..).unwrap_or_default()),
        timestamp_ms: head.timestamp_ms,
        publisher: Publisher {
            username: head.username.map(|name| shared(&mut last.username, name)),
            address: head.address,
            protocol_version: head.protocol_version.filter(|version| (3..=5).contains(version)),
            client_attrs: owned(&head.client_attrs),
        },
        properties,
    };
    Ok(Received { message, trailing_bytes: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::term::DecodeLimits;
    use proptest::prelude::*;

    fn read(payload: &Bytes) -> MessageRecord {
        MessageRecord::decode(payload.clone(), DecodeLimits::default()).unwrap().message
    }

    fn plain() -> MessageRecord {
        MessageRecord {
            id: *b"0123456789abcdef",
            qos: Qos::AtLeastOnce,
            from: Sender::Client("pub".into()),
            retain: false,
            dup: false,
            topic: "t/1".into(),
            payload: Bytes::from_static(b"hello"),
            timestamp_ms: 1_790_000_000_123,
            publisher: Publisher { protocol_version: Some(5), ..Publisher::default() },
            properties: MessageProperties::default(),
        }
    }

    #[test]
    fn compact_format_1_matches_the_golden_bytes() {
        let golden = [
            &[1][..],
            b"0123456789abcdef",
            // The timestamp as a varint: the marker 253, then eight bytes in zigzag encoding.
            &[253, 0xf6, 0xd8, 0xa0, 0x88, 0x41, 0x03, 0, 0],
            &[1, 3],
            b"pub",
            &[3],
            b"t/1",
            &[0, 0, 1, 5, 0, 0],
            b"hello",
        ]
        .concat();
        assert_eq!(plain().encode_compact(true), golden);
    }

    #[test]
    fn decoder_rejects_a_truncated_header_or_a_huge_attribute_count() {
        let whole = plain().encode_compact(true);
        for end in 0..whole.len() - plain().payload.len() {
            let cut = whole.slice(..end);
            assert!(MessageRecord::decode(cut, DecodeLimits::default()).is_err(), "{end}");
        }
        // Replace the number of client attributes with a huge eight-byte value.
        let at = whole.len() - plain().payload.len() - 2;
        let forged =
            [&whole[..at], &[253, 255, 255, 255, 255, 255, 255, 255, 127], b"abc"].concat();
        assert!(MessageRecord::decode(forged.into(), DecodeLimits::default()).is_err());
    }

    prop_compose! {
        fn any_record()(
            id in any::<[u8; 16]>(),
            qos in 0_i64..3,
            flags in any::<[bool; 2]>(),
            texts in any::<[String; 4]>(),
            payload in prop::collection::vec(any::<u8>(), 0..300),
            timestamp_ms in any::<i64>(),
            publisher in (any::<Option<String>>(), any::<Option<(u32, u16)>>(), 3_u8..=5),
            numbers in (prop::option::of(0_u8..2), any::<Option<u32>>()),
            data in prop::option::of(prop::collection::vec(any::<u8>(), 0..9)),
            pairs in prop::collection::vec(any::<(String, String)>(), 0..3),
        ) -> MessageRecord {
            let [from, topic, content_type, response_topic] = texts;
            let address = publisher.1.filter(|(ip, _)| *ip != 0);
            MessageRecord {
                id,
                qos: Qos::from_int(qos).unwrap(),
                from: Sender::Client(from.into()),
                retain: flags[0],
                dup: flags[1],
                topic: topic.into(),
                payload: payload.into(),
                timestamp_ms,
                publisher: Publisher {
                    username: publisher.0.map(Arc::from),
                    address: address.map(|(ip, port)| (std::net::Ipv4Addr::from(ip), port).into()),
                    protocol_version: Some(publisher.2),
                    client_attrs: pairs.iter().cloned().collect(),
                },
                properties: MessageProperties {
                    payload_format_indicator: numbers.0,
                    message_expiry_interval_s: numbers.1,
                    content_type: Some(content_type),
                    response_topic: Some(response_topic).filter(|text| text.len() > 3),
                    correlation_data: data.map(Bytes::from),
                    user_properties: pairs,
                },
            }
        }
    }

    proptest! {
        #[test]
        fn compact_and_term_formats_decode_to_the_same_message(record in any_record(), share in any::<bool>()) {
            let (compact, terms) = (record.encode_compact(share), record.encode_compressed(share));
            let message = read(&compact);
            prop_assert_eq!(&message, &read(&terms));
            prop_assert_eq!(&read(&in_terms(&compact).unwrap()), &message);
            prop_assert_eq!(in_terms(&terms), None);
            if share {
                prop_assert_eq!(message, record);
            }
        }
    }
}
