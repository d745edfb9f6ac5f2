//! Decodes the MQTT packets that a link's client receives.
//!
//! An unusable message is skipped instead of treated as a connection error, because a persistent
//! session would redeliver it until it is acknowledged. Reason codes are read as plain bytes,
//! because brokers use codes that the specification does not list.

use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::Bytes;
use ntex_bytes::BytesMut;
use ntex_codec::Decoder;
use ntex_mqtt::v5::codec as v5;
use spanmq_compress::Decompressor;
use spanmq_link_protocol::hub::HUB_OFFER;
use spanmq_link_protocol::message::{
    BUNDLE_OFFER, CODES, COMPACT_OFFER, MessageProperties, MessageRecord, Publisher, Qos, Sender,
};
use spanmq_link_protocol::mqtt::{NODE_PROPERTY, Remote, Variant};
use spanmq_link_protocol::reason::{CLOSED_EARLY, Reason, ReasonWord};
use spanmq_link_protocol::retained::digest::DIGEST_OFFER;
use spanmq_link_protocol::retained::fetch::FETCH_OFFER;
use spanmq_link_protocol::retained::initial;
use spanmq_link_protocol::skew::TIME_PROPERTY;
use spanmq_reason_code::ReasonCode;

use super::failure;
use super::lenient::{self, varint};

/// Maximum size of a PUBLISH's fixed header, topic and packet ID together.
const PUBLISH_HEAD_BYTES_MAX: usize = 5 + 2 + 65_535 + 2;

/// First byte of a TLS alert, which a TLS listener may send in response to a plain-text CONNECT.
const TLS_ALERT: u8 = 0x15;

/// An encoded acknowledgement for a received packet. It is the same in MQTT 3.1.1 and 5.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Acknowledgement(pub(super) [u8; 4]);

/// Optional features announced in the remote's CONNACK: topic aliases and SpanMQ extensions.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Offers {
    pub(crate) reads_compact: bool,
    pub(crate) reads_bundles: bool,
    /// Whether the remote is this cluster's hub, and accepts reports of how many messages wait in
    /// the link's buffer.
    pub(crate) reads_reports: bool,
    pub(crate) answers_digests: bool,
    pub(crate) answers_fetches: bool,
    pub(crate) takes_initial_values: bool,
    pub(crate) takes_control: bool,
    pub(crate) answers_pings: bool,
    pub(crate) answers_notes: bool,
    /// The remote's time, in Unix milliseconds.
    pub(super) time_ms: Option<u64>,
    pub(super) compresses: bool,
    pub(super) topic_alias_max: u16,
    /// The ID of the remote node, and the number of nodes in its cluster.
    pub(crate) node: Option<(u64, usize)>,
}

impl Offers {
    fn of(ack: &v5::ConnectAck) -> Self {
        let all = || ack.user_properties.iter().map(|(name, value)| (&**name, &**value));
        let node = all().find(|(name, _)| *name == NODE_PROPERTY).and_then(|(_, value)| {
            let (id, count) = value.split_once('/')?;
            Some((id.parse().ok()?, count.parse().ok()?))
        });
        Self {
            reads_compact: all().any(|it| it == COMPACT_OFFER),
            reads_bundles: all().any(|it| it == BUNDLE_OFFER),
            reads_reports: all().any(|it| it == HUB_OFFER),
            answers_digests: all().any(|it| it == DIGEST_OFFER),
            answers_fetches: all().any(|it| it == FETCH_OFFER),
            takes_initial_values: all().any(|it| it == initial::OFFER),
            time_ms: all().find(|it| it.0 == TIME_PROPERTY).and_then(|it| it.1.parse().ok()),
            answers_pings: all().any(|it| it == spanmq_link_protocol::forward::PING_OFFER),
            takes_control: all().any(|it| it == spanmq_link_protocol::control::CONTROL_OFFER),
            answers_notes: all().any(|it| it == spanmq_region::OFFER),
            compresses: all().any(|it| it == spanmq_compress::OFFER),
            topic_alias_max: ack.topic_alias_max,
            node,
        }
    }
}

#[derive(Debug)]
pub(crate) enum Packet {
    ConnAck(Remote, Offers),
    /// A received message, or the reason why it is unusable, with the acknowledgement to send.
    Publish(Result<Box<MessageRecord>, Reason>, Option<Acknowledgement>),
    /// PUBREC, PUBREL or PUBCOMP of a QoS 2 flow that an earlier connection with the link's client
    /// ID left unfinished, with the reply to send, if any.
    Leftover(Option<Acknowledgement>),
    PubAck {
        id: NonZeroU16,
        code: ReasonCode,
        /// If the acknowledged PUBLISH bundled several messages (a SpanMQ extension): one reason
        /// code per message. `None` if all have the same code.
        codes: Option<String>,
    },
    /// SUBACK or UNSUBACK.
    SubAck {
        id: NonZeroU16,
        codes: Vec<ReasonCode>,
    },
    Pong,
}

pub(super) struct Packets {
    pub(super) bytes: BytesMut,
    variant: Variant,
    /// The sender ID given to received messages, since MQTT does not name the original publisher.
    from: Arc<str>,
    bytes_max: usize,
    /// Bytes of the last returned packet that remain to be discarded. For an oversized message,
    /// they may not have arrived yet.
    skipping: usize,
    has_connack: bool,
    /// The reason code of the remote's DISCONNECT, once that has been read.
    pub(super) disconnect_code: Option<ReasonCode>,
    /// If compression is on: the decompressor, and the input that it has not consumed yet.
    inflow: Option<(Decompressor, BytesMut)>,
}

fn not_mqtt(detail: &str) -> Reason {
    Reason::with_detail(ReasonWord::NotMqtt, detail)
}

fn with_id(body: &[u8]) -> Option<(NonZeroU16, &[u8])> {
    let (id, rest) = body.split_first_chunk()?;
    Some((NonZeroU16::new(u16::from_be_bytes(*id))?, rest))
}

fn acknowledgement(first: u8, id: NonZeroU16) -> Acknowledgement {
    let [high, low] = id.get().to_be_bytes();
    Acknowledgement([first, 2, high, low])
}

fn decode_v5(packet: &[u8]) -> Option<v5::Decoded> {
    v5::Codec::new().decode(&mut lenient::corrected(packet)?).ok()?
}

impl Packets {
    pub(super) fn new(variant: Variant, from: Arc<str>, bytes_max: usize) -> Self {
        Self {
            bytes: BytesMut::new(),
            variant,
            from,
            bytes_max,
            skipping: 0,
            has_connack: false,
            disconnect_code: None,
            inflow: None,
        }
    }

    /// Returns the next complete packet. An error is sticky: the next call returns it again.
    pub(super) fn next(&mut self) -> Result<Option<Packet>, Reason> {
        loop {
            let packet = self.next_inflated()?;
            let Some((decompressor, unread)) =
                self.inflow.as_mut().filter(|(_, it)| packet.is_none() && !it.is_empty())
            else {
                return Ok(packet);
            };
            let (mut rest, mut inflated) = (&unread[..], Vec::new());
            decompressor
                .read(&mut rest, &mut inflated)
                .map_err(|damaged| not_mqtt(&damaged.to_string()))?;
            match unread.len() - rest.len() {
                0 => return Ok(None),
                taken => unread.advance_to(taken),
            }
            self.bytes.extend_from_slice(&inflated);
        }
    }

    /// Enables decompression for all bytes after the CONNACK.
    pub(super) fn expect_compression(&mut self) {
        self.bytes.advance_to(std::mem::take(&mut self.skipping));
        self.inflow = Some((Decompressor::default(), std::mem::take(&mut self.bytes)));
    }

    /// Adds received bytes to the input buffer.
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.inflow.as_mut().map_or(&mut self.bytes, |(_, unread)| unread).extend_from_slice(bytes);
    }

    /// The size of the packet that was just returned.
    pub(super) fn last_bytes(&self) -> usize {
        self.skipping
    }

    fn next_inflated(&mut self) -> Result<Option<Packet>, Reason> {
        let skipped = self.skipping.min(self.bytes.len());
        self.bytes.advance_to(skipped);
        self.skipping -= skipped;
        let Some((&first, rest)) = self.bytes.split_first() else { return Ok(None) };
        if first == TLS_ALERT && !self.has_connack {
            return Err(Reason::with_detail(ReasonWord::ConnectionLost, CLOSED_EARLY));
        }
        if self.has_connack == (first == 0x20) {
            return Err(not_mqtt(&format!("a packet begins with 0x{first:02X}")));
        }
        let Some((remaining, used)) = varint(rest) else {
            return if rest.len() < 4 {
                Ok(None)
            } else {
                Err(not_mqtt("a packet has an invalid Remaining Length"))
            };
        };
        let total = 1 + used + remaining;
        let held = if total > self.bytes_max { total.min(PUBLISH_HEAD_BYTES_MAX) } else { total };
        let Some(whole) = self.bytes.get(..held) else { return Ok(None) };
        let body = whole.get(1 + used..).unwrap_or_default();
        let packet = match first >> 4 {
            2 => Some(self.connack(whole, body)?),
            3 => self.publish(first, whole, body, total),
            4 => with_id(body).map(|(id, rest)| Packet::PubAck {
                id,
                code: rest.first().copied().map_or(ReasonCode::SUCCESS, ReasonCode::new),
                codes: (rest.len() > 2).then(|| bundle_codes(whole)).flatten(),
            }),
            6 => with_id(body).map(|(id, _)| Packet::Leftover(Some(acknowledgement(0x70, id)))),
            9 | 11 => with_id(body).and_then(|(id, rest)| {
                let codes = self.after_properties(rest)?.iter().copied().map(ReasonCode::new);
                Some(Packet::SubAck { id, codes: codes.collect() })
            }),
            5 => with_id(body).map(|(id, _)| Packet::Leftover(Some(acknowledgement(0x62, id)))),
            7 => Some(Packet::Leftover(None)),
            13 => Some(Packet::Pong),
            14 => {
                self.disconnect_code = body.first().copied().map(ReasonCode::new);
                return Err(disconnect_reason(whole, body));
            }
            _ => None,
        };
        let packet = packet
            .ok_or_else(|| not_mqtt(&format!("a malformed packet of type {}", first >> 4)))?;
        (self.skipping, self.has_connack) = (total, true);
        Ok(Some(packet))
    }

    fn after_properties<'b>(&self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let (length, used) = if self.variant == Variant::V5 { varint(bytes)? } else { (0, 0) };
        bytes.get(used + length..)
    }

    fn connack(&self, whole: &[u8], body: &[u8]) -> Result<Packet, Reason> {
        let ack = match decode_v5(whole) {
            Some(v5::Decoded::Packet(v5::Packet::ConnectAck(ack), _)) if body.len() > 2 => {
                Some(ack)
            }
            _ => None,
        };
        let offers = ack.as_deref().map(Offers::of).unwrap_or_default();
        let remote = match (body, ack) {
            ([_, 0x01 | 0x84, ..], _) => Err(not_mqtt("unsupported protocol version")),
            ([_, code @ 1..=255, ..], ack) => {
                let text = ack.and_then(|ack| ack.reason_string);
                Err(failure::connack(ReasonCode::new(*code), text.as_deref()))
            }
            ([flags, 0], _) if self.variant != Variant::V5 => {
                Ok(Remote::unlimited(self.variant, flags & 1 == 1))
            }
            (_, Some(ack)) if self.variant == Variant::V5 => Ok(Remote {
                variant: Variant::V5,
                session_present: ack.session_present,
                receive_maximum: Some(ack.receive_max.get()),
                maximum_packet_size: ack.max_packet_size,
                maximum_qos: ack.max_qos.into(),
                retain_available: ack.retain_available,
                keepalive_s: ack.server_keepalive_sec,
                session_expiry_s: ack.session_expiry_interval_secs,
            }),
            _ => Err(not_mqtt("the CONNACK is for a different MQTT version")),
        };
        Ok(Packet::ConnAck(remote?, offers))
    }

    fn publish(&self, first: u8, whole: &[u8], body: &[u8], total: usize) -> Option<Packet> {
        let qos = Qos::from_int((first >> 1 & 3).into())?;
        let (length, rest) = body.split_first_chunk()?;
        let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        let (acknowledgement, rest) = match qos {
            Qos::AtMostOnce => (None, rest),
            Qos::AtLeastOnce => {
                with_id(rest).map(|(id, rest)| (Some(acknowledgement(0x40, id)), rest))?
            }
            Qos::ExactlyOnce => {
                with_id(rest).map(|(id, rest)| (Some(acknowledgement(0x50, id)), rest))?
            }
        };
        let record = || {
            let payload = self.after_properties(rest).filter(|_| total <= self.bytes_max)?;
            let has_properties = rest.len() > payload.len() + 1;
            Some(Box::new(MessageRecord {
                id: rand::random(),
                qos,
                from: Sender::Client(self.from.clone()),
                retain: first & 1 == 1,
                dup: false,
                topic: std::str::from_utf8(topic).ok()?.into(),
                payload: Bytes::copy_from_slice(payload),
                timestamp_ms: spanmq_clock::expiry_clock_ms().cast_signed(),
                publisher: Publisher::default(),
                properties: if has_properties {
                    properties(whole)?
                } else {
                    MessageProperties::default()
                },
            }))
        };
        let unusable = || {
            Reason::with_detail(
                ReasonWord::InboundUnusable,
                &format!("{total} bytes on {}", String::from_utf8_lossy(topic)),
            )
        };
        Some(Packet::Publish(record().ok_or_else(unusable), acknowledgement))
    }
}

fn bundle_codes(whole: &[u8]) -> Option<String> {
    let v5::Decoded::Packet(v5::Packet::PublishAck(ack), _) = decode_v5(whole)? else {
        return None;
    };
    ack.properties.iter().find(|(name, _)| &**name == CODES).map(|(_, codes)| codes.to_string())
}

fn properties(whole: &[u8]) -> Option<MessageProperties> {
    let v5::Decoded::Publish(v5::Publish { properties: given, .. }, ..) = decode_v5(whole)? else {
        return None;
    };
    Some(MessageProperties {
        payload_format_indicator: given.is_utf8_payload.then_some(1),
        message_expiry_interval_s: given.message_expiry_interval,
        content_type: given.content_type.map(|text| text.to_string()),
        response_topic: given.response_topic.map(|text| text.to_string()),
        correlation_data: given.correlation_data.map(|data| Bytes::copy_from_slice(&data)),
        user_properties: given
            .user_properties
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
    })
}

fn disconnect_reason(whole: &[u8], body: &[u8]) -> Reason {
    let text = match decode_v5(whole) {
        Some(v5::Decoded::Packet(v5::Packet::Disconnect(end), _)) => end.reason_string,
        _ => None,
    };
    failure::disconnected(body.first().copied().unwrap_or(0).into(), text.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_connack(variant: Variant) -> Packets {
        Packets { has_connack: true, ..Packets::new(variant, "remote".into(), 100) }
    }

    #[test]
    fn oversized_message_is_acknowledged_without_being_buffered() {
        let mut bytes = vec![0x32, 0x80, 0x80, 0x40, 0, 1, b't', 0, 7];
        bytes.resize(4 + (1 << 20), b'x');
        bytes.extend([0xD0, 0]);
        let (mut packets, mut seen) = (after_connack(Variant::Plain), Vec::new());
        for piece in bytes.chunks(1_000) {
            packets.bytes.extend_from_slice(piece);
            seen.extend(std::iter::from_fn(|| packets.next().unwrap()));
            assert!(packets.bytes.len() < PUBLISH_HEAD_BYTES_MAX);
        }
        assert!(
            matches!(
                seen[..],
                [Packet::Publish(Err(_), Some(Acknowledgement([0x40, 2, 0, 7]))), Packet::Pong]
            ),
            "{seen:?}"
        );
    }

    #[test]
    fn puback_with_a_nonstandard_reason_code_is_accepted() {
        let mut packets = after_connack(Variant::V5);
        packets.bytes.extend_from_slice(&[0x40, 3, 0, 1, 0x95]);
        let Ok(Some(Packet::PubAck { code, .. })) = packets.next() else { panic!("no PUBACK") };
        assert_eq!(u8::from(code), 0x95);
    }

    #[test]
    fn http_response_from_the_remote_is_reported_as_not_mqtt() {
        let mut packets = Packets::new(Variant::V5, "remote".into(), 100);
        packets.bytes.extend_from_slice(b"HTTP/1.1 400");
        assert_eq!(packets.next().unwrap_err().word, ReasonWord::NotMqtt);
    }

    #[test]
    fn connack_with_packet_size_0_or_a_nul_in_its_reason_string_connects() {
        let mut packets = Packets::new(Variant::V5, "remote".into(), 100);
        packets.extend(b"\x20\x11\x00\x00\x0e\x27\0\0\0\0\x1f\x00\x03ok\0\x21\x00\x05");
        let Ok(Some(Packet::ConnAck(remote, _))) = packets.next() else { panic!("no CONNACK") };
        assert_eq!((remote.maximum_packet_size, remote.receive_maximum), (None, Some(5)));
    }

    #[test]
    fn message_with_padded_lengths_or_a_nul_in_a_property_keeps_its_valid_properties() {
        let list: [&[u8]; 6] = [
            b"\x0b\x81\x00",
            b"\x03\x00\x02a\0",
            b"\x09\x00\x01\0",
            b"\x26\x00\x01k\x00\x01\0",
            b"\x26\x00\x01k\x00\x01v",
            b"\x02\0\0\0\x09",
        ];
        let list = list.concat();
        let body = [&b"\x00\x01t\x00\x07"[..], &[list.len() as u8 | 0x80, 0], &list, b"x"].concat();
        let mut packets = after_connack(Variant::V5);
        packets.extend(&[&[0x32, body.len() as u8][..], &body].concat());
        let Ok(Some(Packet::Publish(Ok(record), _))) = packets.next() else { panic!("no message") };
        let expected = MessageProperties {
            message_expiry_interval_s: Some(9),
            correlation_data: Some(Bytes::from_static(b"\0")),
            user_properties: vec![("k".into(), "v".into())],
            ..MessageProperties::default()
        };
        assert_eq!((&record.properties, &record.payload[..]), (&expected, &b"x"[..]));
    }
}
