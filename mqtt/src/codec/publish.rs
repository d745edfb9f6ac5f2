//! PUBLISH, the hot path: parsed from raw bytes and written by hand.
//!
//! The PUBLISH decoder of ntex-mqtt takes ownership of several small buffers per message. This
//! parser borrows from the input and checks everything.

use std::num::NonZeroU16;

use super::Version;
use super::bad::BadPacket;
use super::check::topic_name;
use super::property::{Place, Value, properties};
use super::reader::Reader;

/// An incoming PUBLISH, borrowed from the read buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublishIn<'a> {
    pub(crate) dup: bool,
    pub(crate) retain: bool,
    /// QoS level, 0 to 2.
    pub(crate) qos: u8,
    /// The topic name; empty only if the packet uses a topic alias.
    pub(crate) topic: &'a str,
    /// The packet ID; `None` for QoS 0.
    pub(crate) packet_id: Option<NonZeroU16>,
    pub(crate) properties: PublishProperties<'a>,
    pub(crate) payload: &'a [u8],
}

/// The properties of a PUBLISH. User properties stay encoded, as they are mostly forwarded unread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PublishProperties<'a> {
    pub(crate) payload_is_utf8: Option<bool>,
    pub(crate) expiry_secs: Option<u32>,
    pub(crate) topic_alias: Option<u16>,
    pub(crate) content_type: Option<&'a str>,
    pub(crate) response_topic: Option<&'a str>,
    pub(crate) correlation_data: Option<&'a [u8]>,
    has_user: bool,
    /// The whole property list, as received.
    pub(crate) encoded: &'a [u8],
}

impl<'a> PublishProperties<'a> {
    /// The user properties in their order.
    pub(crate) fn user_properties(&self) -> Vec<(&'a str, &'a str)> {
        let mut pairs = Vec::new();
        if self.has_user {
            // Ignore the result: the property list was validated when the packet was parsed.
            let _ = properties(&mut Reader::new(self.encoded), Place::PUBLISH, |_, value| {
                if let Value::Pair(key, value) = value {
                    pairs.push((key, value));
                }
                Ok(())
            });
        }
        pairs
    }
}

/// Parses the body of a PUBLISH (MQTT 5.0 §3.3).
///
/// # Errors
/// A malformed PUBLISH (L3).
pub(crate) fn parse(version: Version, first: u8, body: &[u8]) -> Result<PublishIn<'_>, BadPacket> {
    parse_after(version, first, body, None)
}

/// Like [`parse`], but does not parse the properties again if they repeat `earlier`, those of
/// another packet of the connection.
#[inline(always)] // Spares each publish a copy of the large result.
pub(crate) fn parse_after<'a>(
    version: Version,
    first: u8,
    body: &'a [u8],
    earlier: Option<&PublishProperties<'a>>,
) -> Result<PublishIn<'a>, BadPacket> {
    let (dup, qos, retain) = (first & 0x08 != 0, first >> 1 & 3, first & 1 != 0);
    if qos == 3 {
        return Err(BadPacket::Malformed("QoS 3"));
    }
    // Unlike the later versions [MQTT-3.3.1-2], MQTT 3.1 does not forbid this.
    if dup && qos == 0 && version != Version::V31 {
        return Err(BadPacket::Malformed("DUP with QoS 0"));
    }
    let mut reader = Reader::new(body);
    let topic = reader.string()?;
    let packet_id = if qos == 0 { None } else { Some(reader.packet_id()?) };
    let mut found = PublishProperties::default();
    if version.is_v5() {
        // An encoded list starts with its length, so it is never the prefix of another one.
        match earlier.and_then(|it| Some((it, reader.rest().strip_prefix(it.encoded)?))) {
            Some((earlier, payload)) => (found, reader) = (*earlier, Reader::new(payload)),
            None => read_properties(&mut reader, &mut found)?,
        }
    }
    if !(topic.is_empty() && found.topic_alias.is_some()) {
        topic_name(topic)?;
    }
    if let Some(response) = found.response_topic {
        topic_name(response)?;
    }
    let payload = reader.rest();
    Ok(PublishIn { dup, retain, qos, topic, packet_id, properties: found, payload })
}

fn read_properties<'a>(
    reader: &mut Reader<'a>,
    found: &mut PublishProperties<'a>,
) -> Result<(), BadPacket> {
    let list = reader.rest();
    properties(reader, Place::PUBLISH, |id, value| {
        match (id, value) {
            (0x01, Value::Byte(flag)) => found.payload_is_utf8 = Some(flag == 1),
            (0x02, Value::Four(secs)) => found.expiry_secs = Some(secs),
            (0x03, Value::Text(text)) => found.content_type = Some(text),
            (0x08, Value::Text(topic)) => found.response_topic = Some(topic),
            (0x09, Value::Binary(data)) => found.correlation_data = Some(data),
            (0x23, Value::Two(0)) => return Err(BadPacket::TopicAlias(0)),
            (0x23, Value::Two(alias)) => found.topic_alias = Some(alias),
            (_, Value::Pair(..)) => found.has_user = true,
            _ => {}
        }
        Ok(())
    })?;
    found.encoded = &list[..list.len() - reader.rest().len()];
    Ok(())
}

/// An outgoing PUBLISH for one subscriber.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PublishOut<'a> {
    pub(crate) dup: bool,
    pub(crate) retain: bool,
    pub(crate) qos: u8,
    pub(crate) topic: &'a str,
    pub(crate) packet_id: Option<NonZeroU16>,
    /// Encoded properties without their length (5.0 only).
    pub(crate) properties: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl PublishOut<'_> {
    /// The Remaining Length: the number of bytes after the fixed header.
    fn remaining(&self, version: Version) -> usize {
        let id = if self.packet_id.is_some() { 2 } else { 0 };
        let list = if version.is_v5() {
            varint_len(self.properties.len()) + self.properties.len()
        } else {
            0
        };
        2 + self.topic.len() + id + list + self.payload.len()
    }

    /// Appends the packet to `out`, except for its payload.
    pub(crate) fn write_head(&self, version: Version, out: &mut Vec<u8>) {
        out.push(0x30 | u8::from(self.dup) << 3 | self.qos << 1 | u8::from(self.retain));
        push_varint(out, self.remaining(version));
        let topic_len = u16::try_from(self.topic.len()).expect("topics are limited to 65,535");
        out.extend_from_slice(&topic_len.to_be_bytes());
        out.extend_from_slice(self.topic.as_bytes());
        if let Some(id) = self.packet_id {
            out.extend_from_slice(&id.get().to_be_bytes());
        }
        if version.is_v5() {
            push_varint(out, self.properties.len());
            out.extend_from_slice(self.properties);
        }
    }
}

pub(crate) fn varint_len(value: usize) -> usize {
    match value {
        0..=127 => 1,
        128..=16_383 => 2,
        16_384..=2_097_151 => 3,
        _ => 4,
    }
}

/// Appends a variable byte integer.
pub(crate) fn push_varint(out: &mut Vec<u8>, mut value: usize) {
    while value > 0x7f {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_round_trips() {
        let out = PublishOut {
            dup: true,
            retain: true,
            qos: 1,
            topic: "a/b",
            packet_id: NonZeroU16::new(7),
            properties: &[0x02, 0, 0, 0, 9],
            payload: b"hello",
        };
        let mut bytes = Vec::new();
        out.write_head(Version::V5, &mut bytes);
        bytes.extend_from_slice(out.payload);
        assert_eq!(bytes.len(), 2 + out.remaining(Version::V5));
        let parsed = parse(Version::V5, bytes[0], &bytes[2..]).unwrap();
        assert_eq!((parsed.topic, parsed.qos, parsed.payload), ("a/b", 1, &b"hello"[..]));
        assert_eq!(parsed.properties.expiry_secs, Some(9));
        assert_eq!(parsed.packet_id, NonZeroU16::new(7));
    }

    #[test]
    fn earlier_properties_never_change_the_result_of_parsing() {
        let original = *b"\x00\x01a\x00\x01\x08\x02\x00\x00\x00\x09\x23\x00\x01xy";
        let earlier = parse(Version::V5, 0x32, &original).unwrap().properties;
        for (at, byte) in (0..original.len()).flat_map(|at| (0..=255).map(move |it| (at, it))) {
            let mut bytes = original;
            bytes[at] = byte;
            for body in [&bytes[..], &bytes[..at]] {
                let after = parse_after(Version::V5, 0x32, body, Some(&earlier));
                assert_eq!(after, parse(Version::V5, 0x32, body));
            }
        }
    }

    #[test]
    fn malformed_publishes_are_refused() {
        let bad = |first: u8, body: &[u8]| parse(Version::V5, first, body).is_err();
        assert!(bad(0x36, b"\x00\x01a\x00\x01\x00"), "QoS 3");
        assert!(bad(0x38, b"\x00\x01a\x00"), "DUP with QoS 0");
        assert!(bad(0x30, b"\x00\x00\x00"), "empty topic, no alias");
        assert!(bad(0x30, b"\x00\x01#\x00"), "wildcard");
        assert!(bad(0x30, b"\x00\x02a\x00\x00"), "U+0000");
        assert!(bad(0x30, b"\x00\xffa"), "topic longer than the packet");
        assert!(bad(0x32, b"\x00\x01a\x00\x00\x00"), "packet id 0");
        assert!(bad(0x30, b"\x00\x01a\x03\x23\x00\x00"), "alias 0");
        assert!(bad(0x30, b"\x00\x01a\x02\x0b\x01"), "subscription id from a client");
        assert!(bad(0x30, b"\x00\x01a\x06\x08\x00\x03a/#"), "response topic with wildcard");
    }

    #[test]
    fn user_properties_keep_their_order() {
        let body = b"\x00\x01a\x0e\x26\x00\x01k\x00\x01v\x26\x00\x01k\x00\x01w";
        let parsed = parse(Version::V5, 0x30, body).unwrap();
        assert_eq!(parsed.properties.user_properties(), [("k", "v"), ("k", "w")]);
    }
}
